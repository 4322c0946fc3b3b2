"""ngsildclient 0.5.2: entities, batches, queries, types, contexts and subscriptions."""

import asyncio
from urllib.parse import urlsplit

from ngsi_checks import ENDPOINT, LOGIN, TENANT, URL, equal, numbers, raises, wait_until
from ngsildclient import CORE_CONTEXT, AsyncClient, Client, Entity, NgsiAlreadyExistsError, SubscriptionBuilder
from ngsildclient.api.exceptions import NgsiResourceNotFoundError
from requests import HTTPError

ADDRESS = urlsplit(URL)
FIRST = "urn:ngsi-ld:Room:1"


def room(number, temperature):
    entity = Entity("Room", str(number))
    entity.prop("temperature", temperature, unitcode="CEL", observedat="2026-12-01T10:00:00Z")
    entity.rel("isIn", "urn:ngsi-ld:House:1")
    entity.loc((48.0, 11.0 + number / 100))
    return entity


def temperature_of(client, number):
    return client.get(f"Room:{number}")["temperature"]["value"]


def entities(client):
    assert client.create(room(1, 20))
    with raises(NgsiAlreadyExistsError):
        client.create(room(1, 20))
    assert client.exists(FIRST) and not client.exists("Room:404")
    equal(client.get(FIRST).to_dict(), room(1, 20).to_dict() | {"@context": client.get(FIRST)["@context"]})
    assert client.upsert(room(1, 21))
    equal(temperature_of(client, 1), 21)
    assert client.update(room(1, 22))
    equal(temperature_of(client, 1), 22)
    assert client.delete(room(1, 22))
    with raises(NgsiResourceNotFoundError):
        client.get(FIRST)


def batches(client):
    equal(client.create([room(number, 0) for number in range(1, 4)]).n_ok, 3)
    result = client.create([room(3, 0), room(4, 0)])
    equal((result.n_ok, result.n_err), (1, 1))
    assert client.update([room(1, 5), room(2, 6)]).ok
    equal(temperature_of(client, 2), 6)
    assert client.upsert([room(2, 7), room(5, 7)], update=True).ok
    equal(temperature_of(client, 2), 7)
    assert client.delete([room(4, 0), room(5, 0)]).ok
    equal(numbers(client.query(type="Room")), [1, 2, 3])


def queries(client):
    # More than two of the client's pages.
    assert client.upsert([room(number, number) for number in range(1, 251)]).ok
    equal(client.count(type="Room"), 250)
    equal(numbers(client.query(type="Room")), list(range(1, 251)))
    equal(numbers(client.query(q="temperature>247")), [248, 249, 250])
    equal(len(client.query_head(type="Room")), 5)
    equal(numbers(client.query_generator(type="Room", q="temperature<3")), [1, 2])
    query = {"type": "Query", "entities": [{"type": "Room"}], "q": "temperature==7"}
    equal(numbers(client.alt.query(query)), [7])
    client.delete_where(type="Room", q="temperature>200")
    equal(client.count(type="Room"), 200)
    with raises(HTTPError, "OperationNotSupported"):
        client.temporal.get(FIRST)


def contexts(client):
    document = {"@context": {"Zimmer": "https://uri.etsi.org/ngsi-ld/default-context/Room"}}
    client.contexts.add(document)
    [url] = client.contexts.list("jsonldContexts")
    assert client.contexts.exists(url)
    equal(client.contexts.get(url), document)
    equal(client.get(FIRST, ctx=url).type, "Zimmer")
    client.contexts.cleanup()
    equal(client.contexts.list(), [CORE_CONTEXT])


def subscriptions(client):
    builder = SubscriptionBuilder(ENDPOINT).description("hot rooms").select_type("Room")
    subscription = client.subscriptions.create(builder.watch(["temperature"]).query("temperature>30").build())
    assert client.subscriptions.exists(subscription)
    equal([one["id"] for one in client.subscriptions.list("hot")], [subscription])
    assert client.update([room(1, 25)]).ok and client.update([room(1, 35)]).ok
    wait_until(lambda: client.subscriptions.get(subscription)["notification"].get("timesSent") == 1)
    assert client.subscriptions.delete("hot")
    assert not client.subscriptions.exists(subscription)


async def asynchronous():
    async with AsyncClient(ADDRESS.hostname, ADDRESS.port, ADDRESS.port, tenant=TENANT, custom_auth=LOGIN) as client:
        await client.create(room(300, 300))
        equal((await client.get("Room:300"))["temperature"]["value"], 300)
        equal(numbers(await client.query(type="Room", q="temperature>=200")), [200, 300])


def types(client):
    client.create(Entity("House", "1"))
    assert {"House", "Room"} <= set(client.types.list())
    client.drop("House")
    assert "House" not in client.types.list()


def purge(client):
    # The client advances its offset while it deletes, so it can only purge one page of each type.
    assert client.delete([room(number, 0) for number in range(100, 201)]).ok
    client.purge()
    equal(client.types.list(), [])


with Client(ADDRESS.hostname, ADDRESS.port, tenant=TENANT, custom_auth=LOGIN, verbose=False) as broker:
    for step in (entities, batches, queries, contexts, subscriptions, types):
        step(broker)
    asyncio.run(asynchronous())
    purge(broker)
