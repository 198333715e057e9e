"""How much memory a host keeps from its containers. Pure."""

_BASE_RESERVE = 384 << 20  # the system, swarmd, a manager, the resolver and the proxy


def reserve_of(host_bytes: int) -> int:
    """The bytes of memory that a host keeps from its containers.

    It grows with the host, as the kernel's own needs do. Even a tiny host leaves three quarters to its containers."""
    return min(host_bytes // 4, _BASE_RESERVE + host_bytes // 32)
