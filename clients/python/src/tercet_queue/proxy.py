"""Finds a node's proxy in HTTPS_PROXY, HTTP_PROXY and NO_PROXY.

HTTPX2 would also send loopback requests to the proxy, and knows no network in NO_PROXY.
"""

from contextlib import suppress
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit
from urllib.request import getproxies_environment

LOOPBACK = ["localhost", "127.0.0.0/8", "::1"]


def proxy_for(url: str) -> str | None:
    proxies, node = getproxies_environment(), urlsplit(url)
    proxy, host = proxies.get(node.scheme), node.hostname or ""
    direct = LOOPBACK + proxies.get("no", "").lower().replace(",", " ").split()
    if not proxy or any(_covers(entry, host, node.netloc.lower()) for entry in direct):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _covers(entry: str, host: str, host_and_port: str) -> bool:
    """An entry is *, a network, an address or a domain. The last two may have ports."""
    with suppress(ValueError):
        return ip_address(host) in ip_network(entry, strict=False)
    suffix = "." + entry.lstrip("*.")
    names = f".{host}", f".{host_and_port}"
    return entry == "*" or any(name.endswith(suffix) for name in names)
