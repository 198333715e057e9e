"""The leader's child process that calls ACME authorities, DNS servers and DNS providers.

It reads an `AcmeJob` from its standard input and writes `AcmeResults`. All calls block. The manager never imports this package.

It is a separate process because its libraries, certbot's `acme` and Lexicon, block and would stay in the manager's memory.
"""
