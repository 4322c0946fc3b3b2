"""Serves unit 1 with pymodbus, with the same contents and output as modbus_server.c. Other units get exception 11.

Usage: modbus_server.py tcp PORT COUNT | rtu-over-tcp PORT COUNT | rtu PATH COUNT
"""

import asyncio
import sys

from pymodbus import FramerType
from pymodbus.server import ModbusSerialServer, ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice


def create_unit(count):
    def table(datatype, content):
        return [SimData(0, values=[content(address) for address in range(count)], datatype=datatype)]

    coils = table(DataType.BITS, lambda address: address % 3 == 0)
    discrete = table(DataType.BITS, lambda address: address % 2 == 1)
    holding = table(DataType.REGISTERS, lambda address: address)
    inputs = table(DataType.REGISTERS, lambda address: (address + 1) * 40503 % 65536)
    return SimDevice(1, simdata=(coils, discrete, holding, inputs))


async def serve(mode, port, count):
    unit = create_unit(int(count))
    if mode == "rtu":
        server = ModbusSerialServer(unit, port=port, baudrate=115200)
    else:
        framer = FramerType.SOCKET if mode == "tcp" else FramerType.RTU
        server = ModbusTcpServer(unit, framer=framer, address=("127.0.0.1", int(port)))
    await server.serve_forever(background=True)
    print("ready", port if mode == "rtu" else server.transport.sockets[0].getsockname()[1], flush=True)
    await server.serving


asyncio.run(serve(*sys.argv[1:]))
