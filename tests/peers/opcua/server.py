"""An asyncua server on loopback, with the same nodes and options as server.js. Prints `ready PORT FINGERPRINT`.

The login is `gateway` with the password `open sesame`.
"""

import argparse
import asyncio
import gc
import hashlib
import itertools
import uuid
from datetime import UTC, datetime
from pathlib import Path

from asyncua import Server, ua
from asyncua.common.connection import SecureConnection
from asyncua.common.utils import ServiceError
from asyncua.crypto.cert_gen import setup_self_signed_certificate
from asyncua.crypto.permission_rules import User, UserRole
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID
from faults import add_faults, weaken_password_policy

APPLICATION = "urn:tidegate:test:server"
LONG_AGO = datetime(2020, 1, 2, 3, 4, 5, tzinfo=UTC)
SCALARS = {
    "Boolean": True,
    "SByte": -128,
    "Byte": 255,
    "Int16": -32768,
    "UInt16": 65535,
    "Int32": -(2**31),
    "UInt32": 2**32 - 1,
    "Int64": -(2**63),
    "UInt64": 2**64 - 1,
    "Float": 21.3,
    "Double": -0.125,
    "String": "Größe",
    "DateTime": LONG_AGO,
    "Guid": uuid.UUID("01234567-89ab-cdef-0123-456789abcdef"),
    "ByteString": b"\x01\xff",
    "XmlElement": ua.XmlElement("<a/>"),
    "NodeId": ua.NodeId(85),
    "ExpandedNodeId": ua.ExpandedNodeId(86),
    "StatusCode": ua.StatusCode(ua.StatusCodes.BadSensorFailure),
    "QualifiedName": ua.QualifiedName("name"),
    "LocalizedText": ua.LocalizedText("text", "en"),
}


class Users:
    def get_user(self, _server, username=None, password=None, certificate=None):
        if username is None or (username, password) == ("gateway", "open sesame"):
            return User(role=UserRole.User)
        return None


def limit_channel_lifetime(milliseconds):
    """asyncua grants whatever lifetime a client requests."""
    original = SecureConnection.open

    def open_channel(connection, parameters, server):
        parameters.RequestedLifetime = milliseconds
        return original(connection, parameters, server)

    SecureConnection.open = open_channel


async def secure(server, options):
    key, certificate = options.directory / "key.pem", options.directory / "certificate.der"
    options.directory.mkdir(parents=True, exist_ok=True)
    uses = [ExtendedKeyUsageOID.SERVER_AUTH]
    await setup_self_signed_certificate(key, certificate, APPLICATION, "localhost", uses, {})
    await server.load_certificate(certificate)
    await server.load_private_key(key)

    async def check_client(client, _description):
        if client.public_bytes(Encoding.DER) not in [path.read_bytes() for path in options.trusted.glob("*.der")]:
            raise ServiceError(ua.StatusCodes.BadCertificateUntrusted)

    if options.trusted:
        server.set_certificate_validator(check_client)
    return hashlib.sha256(certificate.read_bytes()).hexdigest()


def identify(name, index):
    return ua.NodeId(name, index), ua.QualifiedName(name, index)


async def add_folder(parent, index, name):
    return await parent.add_folder_with_id(*identify(name, index))


async def add_variable(folder, name, kind, value, status=ua.StatusCodes.Good):
    index = folder.nodeid.NamespaceIndex
    variant = ua.Variant(value, ua.VariantType[kind])
    node_id = ua.NodeId(f"{folder.nodeid.Identifier}.{name}", index)
    node = await folder.add_variable_with_id(node_id, ua.QualifiedName(name, index), variant)
    await node.write_data_value(ua.DataValue(variant, ua.StatusCode(status), SourceTimestamp=LONG_AGO))
    await node.set_writable(name != "Pressure")
    return node


async def add_nodes(server, options):
    """Returns the node that counts."""
    objects = server.nodes.objects
    if options.reorder:
        other = await add_folder(objects, await server.register_namespace("urn:tidegate:other"), "Hydraulics")
        await add_variable(other, "Target", "Float", -1.0)
    index = await server.register_namespace("urn:tidegate:test")
    types = await add_folder(objects, index, "Types")
    for kind, value in SCALARS.items():
        await add_variable(types, kind, kind, value)
    await add_variable(types, "Array", "Int16", [1, -2, 3])
    long_array = await add_variable(types, "LongArray", "Double", [0.5] * 10_000)
    await long_array.add_variable_with_id(*identify("Element", index), ua.Variant.from_python(0.5))
    range_type = ua.NodeId(ua.ObjectIds.Range)
    empty = await types.add_variable_with_id(*identify("Empty", index), ua.Variant(), datatype=range_type)
    await empty.add_variable_with_id(*identify("Field", index), ua.Variant.from_python(0.5))
    await add_variable(types, "Structure", "ExtensionObject", ua.Range(0.0, 1.0))
    await add_variable(types, "Broken", "Double", 1.0, ua.StatusCodes.BadSensorFailure)
    many = await add_folder(objects, index, "Many")
    for number in range(options.many):
        await add_variable(many, f"v{number}", "Double", float(number))
    hydraulics = await add_folder(objects, index, "Hydraulics")
    pressure = await add_variable(hydraulics, "Pressure", "Double", 181.5)
    unit = ua.Variant.from_python(ua.EUInformation(DisplayName=ua.LocalizedText("bar")))
    await pressure.add_property_with_id(ua.NodeId("Unit", index), ua.QualifiedName("EngineeringUnits"), unit)
    await add_variable(hydraulics, "Target", "Float", 180.0)
    return await add_variable(hydraulics, "Cycles", "UInt32", 0)


async def serve(options):
    limit_channel_lifetime(options.lifetime)
    server = Server(user_manager=Users())
    # Collecting garbage would take much of the time for loading the standard nodes.
    gc.disable()
    await server.init()
    gc.freeze()
    gc.enable()
    await server.set_application_uri(APPLICATION)
    server.set_endpoint(f"opc.tcp://127.0.0.1:{options.port}")
    fingerprint = await secure(server, options)
    cycles = await add_nodes(server, options)
    if options.faults:
        await add_faults(server)
    async with server:
        if options.faults:
            await weaken_password_policy(server)
        print("ready", server.bserver.port, fingerprint, flush=True)
        for count in itertools.count(1):
            # The milliseconds of the source's time are always 0 or 500.
            await asyncio.sleep(0.5)
            time = datetime.fromtimestamp(datetime.now(UTC).timestamp() // 0.5 * 0.5, UTC)
            await cycles.write_data_value(ua.DataValue(ua.Variant(count, ua.VariantType.UInt32), SourceTimestamp=time))


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("directory", type=Path, help="keeps the server's key and certificate")
parser.add_argument("--port", type=int, default=0)
parser.add_argument("--trusted", type=Path, help="accepts only the clients with a .der file in this directory")
parser.add_argument("--lifetime", type=int, default=3_600_000, help="of a secure channel's keys, in ms")
parser.add_argument("--reorder", action="store_true", help="gives index 2 to another namespace with similar nodes")
parser.add_argument("--faults", action="store_true", help="behaves as faults.py describes; not in server.js")
parser.add_argument("--many", type=int, default=0, help="the number of variables in the folder Many")
asyncio.run(serve(parser.parse_args()))
