"""Connects to a container on this node, at its own address: on its bridge, or else through the engine."""

import asyncio
import socket
from collections.abc import Callable

from capabilities.config.numbers import NUMBERS
from deployments.models import Allocation
from deployments.worker_interfaces import OpenFailedError
from workers.executors.base import Execution, Executor, ExecutorError
from workers.runner.health.connection import ForeignAddressError, find_execution_bridge, open_bridge_socket
from workers.runner.health.listeners import describe_loopback_listener


async def connect_to_local_container(
    allocation: Allocation,
    executor: Executor,
    execution: Execution,
    port: int,
    host: str,
    factory: Callable[[], asyncio.Protocol],
) -> tuple[asyncio.Transport, asyncio.Protocol]:
    """Connect to `port` at the container's address, or from it to `host`, or raise OpenFailedError."""
    if host:
        link = await _dial_from_container(allocation, executor, execution, host, port)
    else:
        link = await _connect_to_port(allocation, executor, execution, port)
    try:
        return await asyncio.get_running_loop().create_connection(factory, sock=link)
    except BaseException:
        link.close()
        raise


async def _dial_from_container(
    allocation: Allocation, executor: Executor, execution: Execution, host: str, port: int
) -> socket.socket:
    if not allocation.abilities.dials_from_inside:
        raise OpenFailedError(
            "no_network", f"{allocation.name} is no container, so nothing can connect from inside it"
        )
    try:
        return await asyncio.to_thread(
            executor.dial, execution.execution_id, host, port, NUMBERS.open_timeout_s
        )
    except (ExecutorError, OSError) as error:
        reason = error.detail if isinstance(error, ExecutorError) else error.strerror
        raise OpenFailedError(
            "no_answer", f"{allocation.name} cannot reach port {port} of {host}: {reason}"
        ) from None


async def _connect_to_port(
    allocation: Allocation, executor: Executor, execution: Execution, port: int
) -> socket.socket:
    try:
        return await _open_socket(executor, execution, port)
    except ForeignAddressError:
        text = f"{allocation.name} has no network of its own on this machine, so its ports cannot be reached"
        raise OpenFailedError("no_network", text) from None
    except ConnectionRefusedError:
        if advice := await asyncio.to_thread(
            describe_loopback_listener, executor, execution.execution_id, port
        ):
            raise OpenFailedError("only_loopback", f"port {port} of {allocation.name} {advice}") from None
        raise OpenFailedError("port_closed", f"nothing listens on port {port} of {allocation.name}") from None
    except ExecutorError as error:
        raise OpenFailedError(
            "no_answer", f"port {port} of {allocation.name} cannot be reached: {error.detail}"
        ) from None
    except OSError as error:  # also TimeoutError
        reason = error.strerror or f"no answer within {NUMBERS.open_timeout_s:g} s"
        raise OpenFailedError(
            "no_answer", f"port {port} of {allocation.name} does not answer: {reason}"
        ) from None


async def _open_socket(executor: Executor, execution: Execution, port: int) -> socket.socket:
    address, timeout_s = execution.priv_addr, NUMBERS.open_timeout_s
    bridge = find_execution_bridge(executor, address)
    if bridge is None:
        return await asyncio.to_thread(executor.open_tunnel, execution.execution_id, address, port, timeout_s)
    link = open_bridge_socket(bridge)
    try:
        link.setblocking(False)
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # A service that has vanished without a word ends the connection after some minutes.
        link.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        async with asyncio.timeout(timeout_s):
            await asyncio.get_running_loop().sock_connect(link, (address, port))
    except BaseException:
        link.close()
        raise
    return link
