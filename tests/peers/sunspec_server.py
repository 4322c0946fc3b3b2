"""Serves SunSpec devices with pymodbus, and reads them with pysunspec2's client.

Unit 1 is pysunspec2's sample device. Each further unit has one model, with made-up values in all its points.
Prints a line of JSON with the port and the units' values, in the driver's names and units, and another line when
pysunspec2 sees that the power limits are enabled.
"""

import asyncio
import json
import random
import struct
import time
from importlib.resources import files

from pymodbus.server import ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice
from sunspec2.device import Model, get_model_def
from sunspec2.file.client import FileClientDevice
from sunspec2.modbus.client import SunSpecModbusClientDeviceTCP

# Pairs of a point in the standard and its name in the driver.
AC = """A=current W=power Hz=frequency VA=apparent_power PF=power_factor
    VAr=reactive_power VAR=reactive_power Var=reactive_power PhV=voltage LNV=voltage PPV=line_voltage LLV=line_voltage
    TmpCab=temperature_cabinet TmpSnk=temperature_heat_sink TmpTrns=temperature_transformer TmpOt=temperature_other
    TmpAmb=temperature_ambient TmpSw=temperature_switch TotWhExp=energy_export TotWhImp=energy_import"""
for phase, pair, n, m in [("A", "AB", 1, 2), ("B", "BC", 2, 3), ("C", "CA", 3, 1)]:
    AC += f""" Aph{phase}=current_l{n} AL{n}=current_l{n} Wph{phase}=power_l{n} WL{n}=power_l{n}
        PhVph{phase}=voltage_l{n} VL{n}=voltage_l{n}
        PPVph{pair}=voltage_l{n}_l{m} PhVph{pair}=voltage_l{n}_l{m} VL{n}L{m}=voltage_l{n}_l{m}
        TotWhExpPh{phase}=energy_export_l{n} TotWhImpPh{phase}=energy_import_l{n}"""
INVERTER = AC + " WH=energy DCA=dc_current DCV=dc_voltage DCW=dc_power St=state StVnd=vendor_state Evt1=events"
LIMIT = """WMaxLimPct=power_limit WMaxLim_Ena=power_limit_enabled WMaxLimPctEna=power_limit_enabled
    WMaxLimPct_RvrtTms=power_limit_timeout WMaxLimPctRvrtTms=power_limit_timeout"""
BATTERY = """WHRtg=capacity WHAvail=energy SoC=level ChaState=level SoH=health MinRsvPct=reserve SoCRsvMin=reserve
    WChaMax=max_charge_power WChaRteMax=max_charge_power WDisChaRteMax=max_discharge_power NCyc=cycles ChaSt=state
    Sta=status Evt1=events V=voltage InBatV=voltage CellVMax=max_cell_voltage CellVMin=min_cell_voltage A=current
    W=power""".replace("=", "=battery_")
MPPT = "DCA=current DCV=voltage DCW=power DCWH=energy Tmp=temperature DCSt=state"
NAMES = {
    1: "Mn=manufacturer Md=model Vr=firmware SN=serial_number",
    160: "",
    701: AC + " InvSt=state ConnSt=grid_connected Alrm=alarms TotWhInj=energy TotWhAbs=energy_absorbed",
    **dict.fromkeys([101, 102, 103, 111, 112, 113], INVERTER),
    **dict.fromkeys([201, 202, 203, 204, 211, 212, 213, 214], AC),
    **dict.fromkeys([123, 704], LIMIT),
    **dict.fromkeys([124, 713, 802], BATTERY),
}
SYMBOLS = {"MPPT": "running", "SHUTTING_DOWN": "stopping"}
SYMBOLS |= {"DISABLED": False, "ENABLED": True, "DISCONNECTED": False, "CONNECTED": True}
UNITS = {"C": "°C", "Var": "var", "Pct": "%", "Secs": "s"}
# More than one request can read.
MPPT_MODULES = 7


def make_up(point):
    kind = point["type"]
    if point["name"].endswith("Ena"):
        return 0
    # The driver corrects a power factor that cannot be in the model's unit.
    if point["name"] == "PF_SF":
        return -2
    if point["name"] == "PF":
        hundredths = 9550 if point.get("units") == "Pct" else 75
        return hundredths / 100 if kind == "float32" else hundredths
    if kind == "enum16" and "symbols" in point:
        return random.choice(point["symbols"][:8])["value"]
    if kind == "string":
        return point["name"]
    if kind == "sunssf":
        return -1 if point["name"] == "WMaxLimPct_SF" else random.randint(-5, 3)
    if kind == "float32":
        return random.randint(-9999, 9999) / 4
    if kind.startswith("int"):
        return random.randint(-30000, -1)
    return random.randint(33000, 65000) << min(16 * (point["size"] - 1), 24)


def make_up_points(group):
    return {point["name"]: make_up(point) for point in group["points"] if point["name"] not in ("ID", "L")}


def make_up_model(model_id):
    group = get_model_def(model_id)["group"]
    data = make_up_points(group) | {"ID": model_id}
    if model_id == 160:
        data |= {"N": MPPT_MODULES, "module": [make_up_points(group["groups"][0]) for _ in range(MPPT_MODULES)]}
    return Model(model_id, data=data)


def create_unit(unit_id, models):
    image = b"SunS"
    for model in models:
        body = model.get_mb()[4:]
        image += struct.pack(">HH", model.model_id, len(body) // 2) + body
    registers = [word for (word,) in struct.iter_unpack(">H", image)] + [0xFFFF, 0]
    return SimDevice(unit_id, simdata=[SimData(40000, values=registers, datatype=DataType.REGISTERS)])


def convert(point):
    value = point.cvalue
    unit = point.pdef.get("units", "")
    if point.pdef["type"] == "enum16" and "symbols" in point.pdef:
        name = next(symbol["name"] for symbol in point.pdef["symbols"] if symbol["value"] == value)
        # The definition of model 111 has this prefix on its states.
        name = name.removeprefix("gg")
        return {"value": SYMBOLS.get(name, name.lower())}
    if unit.lower() == "wh":
        return {"value": value / 1000, "unit": "kWh"}
    if point.pdef["name"] == "PF" and unit != "Pct":
        return {"value": value * 100, "unit": "%"}
    return {"value": value, "unit": "%" if unit.startswith("%") else UNITS.get(unit, unit or None)}


def named_values(group, names, prefix=""):
    names = dict(pair.split("=") for pair in names.split())
    implemented = (name for name, point in group.points.items() if name in names and point.value is not None)
    return {prefix + names[name]: convert(group.points[name]) for name in implemented}


def read_unit(port, unit_id):
    client = SunSpecModbusClientDeviceTCP(slave_id=unit_id, ipaddr="127.0.0.1", ipport=port, timeout=30)
    client.scan()
    client.close()
    models = []
    values = {}
    for model in client.model_list:
        models.append([unit_id, model.model_id, model.model_addr, model.model_len])
        values |= named_values(model, NAMES.get(model.model_id, ""))
        for number, module in enumerate(model.groups.get("module", []), 1):
            values |= named_values(module, MPPT, f"mppt{number}_")
    return {"id": unit_id, "models": models, "values": values}


def wait_for_limit(port, unit_id):
    while not (values := read_unit(port, unit_id)["values"])["power_limit_enabled"]["value"]:
        time.sleep(0.3)
    return values["power_limit"]["value"]


def report(port, devices):
    units = [read_unit(port, unit_id) | {"device": name} for unit_id, name in enumerate(devices, 1)]
    print(json.dumps({"port": port, "units": units}), flush=True)
    print([wait_for_limit(port, unit["id"]) for unit in units if unit["device"] in ("m123", "m704")], flush=True)


async def serve():
    random.seed(0)
    sample = FileClientDevice(str(files("sunspec2") / "tests/test_data/device_1547.json"))
    sample.scan()
    devices = {"sample": [model for model in sample.model_list if model.model_id != 0xFFFF]}
    devices |= {f"m{model_id}": [make_up_model(model_id)] for model_id in NAMES}
    units = [create_unit(unit_id, models) for unit_id, models in enumerate(devices.values(), 1)]
    server = ModbusTcpServer(units, address=("127.0.0.1", 0))
    await server.serve_forever(background=True)
    await asyncio.to_thread(report, server.transport.sockets[0].getsockname()[1], devices)
    await server.serving


asyncio.run(serve())
