"""Commands that take hosts out of service: `node replace` and `node reboot`."""
