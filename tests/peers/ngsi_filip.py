"""filip 0.8.1: entities, attributes, batches, queries and subscriptions."""

import requests
from filip.clients.ngsi_ld.cb import ContextBrokerLDClient
from filip.models.base import FiwareLDHeader
from filip.models.ngsi_ld.context import ActionTypeLD, ContextLDEntity, ContextProperty
from filip.models.ngsi_ld.subscriptions import SubscriptionLD
from ngsi_checks import ENDPOINT, LOGIN, TENANT, URL, equal, numbers, raises, wait_until

FIRST = "urn:ngsi-ld:Room:1"


def room(number, temperature, **more):
    return ContextLDEntity(
        id=f"urn:ngsi-ld:Room:{number}",
        type="Room",
        temperature={"type": "Property", "value": temperature, "unitCode": "CEL"},
        isIn={"type": "Relationship", "object": "urn:ngsi-ld:Room:1"},
        location={"type": "GeoProperty", "value": {"type": "Point", "coordinates": [11 + number / 100, 48]}},
        **{name: {"type": "Property", "value": value} for name, value in more.items()},
    )


def values(client, entity_id=FIRST):
    return client.get_entity(entity_id, options="keyValues").model_dump()


def entities(client):
    assert client.post_entity(room(1, 20)).endswith(FIRST)
    with raises(requests.RequestException, "AlreadyExists"):
        client.post_entity(room(1, 20))
    entity = client.get_entity(FIRST)
    equal((entity.temperature.value, entity.temperature.unitCode), (20, "CEL"))
    assert client.validate_relationship(entity.isIn)
    assert client.get_entity(FIRST, options="sysAttrs").createdAt
    equal([one.name for one in client.get_entity(FIRST, attrs=["temperature"]).get_properties()], ["temperature"])
    client.post_entity(room(1, 21, humidity=50), append=True)
    equal(values(client)["humidity"], 50)
    client.post_entity(room(1, 22), update=True)
    assert "humidity" not in values(client)


def attributes(client):
    client.append_entity_attributes(room(1, 0, noise=30), options="noOverwrite")
    equal((values(client)["temperature"], values(client)["noise"]), (22, 30))
    client.replace_existing_attributes_of_entity(room(1, 23))
    equal(values(client)["temperature"], 23)
    client.update_entity_attribute(FIRST, ContextProperty(value=24), "temperature")
    equal(values(client)["temperature"], 24)
    client.delete_attribute(FIRST, "noise")
    assert "noise" not in values(client)
    client.delete_entity_by_id(FIRST, entity_type="Room")
    with raises(requests.RequestException, "ResourceNotFound"):
        client.get_entity(FIRST)


def batches(client):
    for action, rooms in [
        (ActionTypeLD.CREATE, [room(number, 0) for number in range(1, 21)]),
        (ActionTypeLD.UPDATE, [room(number, number) for number in range(1, 21)]),
        (ActionTypeLD.UPSERT, [room(number, number) for number in range(20, 31)]),
        (ActionTypeLD.DELETE, [room(number, 0) for number in range(26, 31)]),
    ]:
        client.entity_batch_operation(entities=rooms, action_type=action)
    found = client.get_entity_list(entity_type="Room")
    equal(sorted(one.temperature.value for one in found), list(range(1, 26)))


def queries(client):
    equal(len(client.get_entity_list(entity_type="Room", limit=12)), 12)
    equal(numbers(client.get_entity_list(entity_type="Room", entity_id=FIRST)), [1])
    equal(numbers(client.get_entity_list(entity_type="Room", id_pattern=":2[34]$")), [23, 24])
    equal(numbers(client.get_entity_list(q="temperature>23", options="keyValues")), [24, 25])
    equal(len(client.get_entity_list(attrs=["temperature"])), 25)
    near = client.get_entity_list(georel="near;maxDistance==1000", geometry="Point", coordinates="[11.05,48]")
    equal(numbers(near), [4, 5, 6])
    # The standard does not allow a query by ids alone (5.7.2.4).
    with raises(requests.RequestException, "BadRequestData"):
        client.get_entity_list()


def subscriptions(client):
    wanted = SubscriptionLD(
        id="urn:ngsi-ld:Subscription:hot",
        entities=[{"type": "Room"}],
        watchedAttributes=["temperature"],
        q="temperature>100",
        notification={"endpoint": {"uri": ENDPOINT, "accept": "application/json"}},
    )
    equal(client.post_subscription(wanted), wanted.id)
    equal([one.id for one in client.get_subscription_list()], [wanted.id])
    stored = client.get_subscription(wanted.id)
    stored.q = "temperature>30"
    client.update_subscription(stored)
    for temperature in (25, 35):
        client.update_entity_attribute(FIRST, ContextProperty(value=temperature), "temperature")
    wait_until(lambda: client.get_subscription(wanted.id).notification.timesSent == 1)
    client.delete_subscription(wanted.id)
    equal(client.get_subscription_list(), [])


header = FiwareLDHeader(ngsild_tenant=TENANT) if TENANT else None
# Small pages, so that the lists need several requests.
broker = ContextBrokerLDClient(URL, fiware_header=header, pagination_limit=10, auth=LOGIN)
for step in (entities, attributes, batches, queries, subscriptions):
    step(broker)
