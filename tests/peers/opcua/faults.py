"""Makes an asyncua server behave like equipment on a bad day. Its nodes are `nsu=urn:tidegate:faults;s=NAME`.

- It refuses unsecured channels as open62541 does, offers one policy, and wants Basic128Rsa15 for passwords.
- It raises publishing and sampling intervals to half a second.
- Reading `Dead0` to `Dead19` takes a second for each, and blocks the session.
- A write to `Late` takes effect after 1.5 seconds.
- `Mode` and `State` are plain variables. `State` also sets the server's state.
"""

import asyncio
import struct
from typing import Any

from asyncua import Server, ua
from asyncua.server.internal_session import InternalSession
from asyncua.server.uaprocessor import UaProcessor

DEAD_NAMES = [f"Dead{number}" for number in range(20)]
MIN_INTERVAL_MS = 500
LATE_SECONDS = 1.5
POLICY_PREFIX = "http://opcfoundation.org/UA/SecurityPolicy#"


def refuse_unsecured_channels() -> None:
    open_channel = UaProcessor.open_secure_channel

    def open_secure_only(processor: UaProcessor, header: Any, *rest: Any) -> None:
        if header.SecurityPolicyURI != f"{POLICY_PREFIX}None":
            open_channel(processor, header, *rest)
            return
        processor._transport.write(struct.pack("<4sIIi", b"ERRF", 16, ua.StatusCodes.BadSecurityPolicyRejected, -1))
        processor._transport.close()

    UaProcessor.open_secure_channel = open_secure_only


def delay_services(server: Server) -> None:
    read = InternalSession.read
    write = InternalSession.write
    subscribe = InternalSession.create_subscription
    late_writes: list[asyncio.Task[None]] = []

    async def read_slowly(session: InternalSession, request: ua.ReadParameters) -> list[ua.DataValue]:
        for item in request.NodesToRead:
            if item.AttributeId == ua.AttributeIds.Value and item.NodeId.Identifier in DEAD_NAMES:
                await asyncio.sleep(1)
        return await read(session, request)

    async def apply_later(session: InternalSession, request: ua.WriteParameters) -> None:
        await asyncio.sleep(LATE_SECONDS)
        await write(session, request)

    async def write_late(session: InternalSession, request: ua.WriteParameters) -> list[ua.StatusCode]:
        item = request.NodesToWrite[0]
        if item.NodeId.Identifier == "Late":
            late_writes.append(asyncio.create_task(apply_later(session, request)))
            return [ua.StatusCode(ua.StatusCodes.GoodCompletesAsynchronously)]
        if item.NodeId.Identifier == "State":
            await server.write_attribute_value(ua.NodeId(ua.ObjectIds.Server_ServerStatus_State), item.Value)
        return await write(session, request)

    async def subscribe_slowly(session: InternalSession, request: Any, *rest: Any, **named: Any) -> Any:
        request.RequestedPublishingInterval = max(request.RequestedPublishingInterval, MIN_INTERVAL_MS)
        return await subscribe(session, request, *rest, **named)

    InternalSession.read = read_slowly
    InternalSession.write = write_late
    InternalSession.create_subscription = subscribe_slowly


async def add_faults(server: Server) -> None:
    """Call this before the server starts."""
    server.set_security_policy([ua.SecurityPolicyType.Basic256Sha256_SignAndEncrypt])
    refuse_unsecured_channels()
    index = await server.register_namespace("urn:tidegate:faults")
    objects = server.nodes.objects
    values = {"Mode": 8, "State": 0, "Late": 0} | dict.fromkeys(DEAD_NAMES, 0)
    for name, value in values.items():
        variant = ua.Variant(value, ua.VariantType.Int32)
        node = await objects.add_variable_with_id(ua.NodeId(name, index), ua.QualifiedName(name, index), variant)
        await node.set_writable()
        if name in DEAD_NAMES:
            await node.write_data_value(ua.DataValue(variant, ua.StatusCode(ua.StatusCodes.BadNoCommunication)))
    # Last, because it also affects the writes above.
    delay_services(server)


async def weaken_password_policy(server: Server) -> None:
    """Call this once the server has started, and so has endpoints."""
    for endpoint in await server.get_endpoints():
        for login in endpoint.UserIdentityTokens:
            if login.TokenType == ua.UserTokenType.UserName:
                login.SecurityPolicyUri = f"{POLICY_PREFIX}Basic128Rsa15"
