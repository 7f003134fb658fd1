"""The MQTT listener, with paho-mqtt as its client."""

from queue import Queue

import paho.mqtt.client as paho
import pytest
from support import PATIENCE, local, texts

import peerchannel
from peerchannel import MqttError

STANDALONE = {"standalone": True}


@pytest.mark.parametrize(("scheme", "transport"), [("mqtt", "tcp"), ("ws", "websockets")])
def test_a_client_and_a_native_member_hear_each_other(join, scheme, transport):
    site = join(config=STANDALONE)
    with site.serve_mqtt(f"{scheme}://127.0.0.1:0") as listener:
        native = join(site, role="custodian")
        readings = native.channel("readings").subscribe()
        native.wait_members(timeout=PATIENCE)
        received = Queue()
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=5, transport=transport)
        client.on_message = lambda _client, _data, message: received.put(message.payload)
        client.connect("127.0.0.1", int(listener.endpoints[0].rsplit(":")[-1]))
        client.loop_start()
        try:
            client.subscribe("lamp", qos=1)
            client.publish("readings", "21", qos=2).wait_for_publish(PATIENCE)
            assert texts(readings, 1) == ["21"]
            native.channel("lamp").publish("on")
            assert received.get(timeout=PATIENCE) == b"on"
        finally:
            client.disconnect()
            client.loop_stop()
    assert listener.stats()["received"] == 1


def test_a_listener_that_cannot_start_names_the_remedy(join, tmp_path):
    with pytest.raises(ValueError, match="standalone"):
        join().serve_mqtt("127.0.0.1:0")
    site = join(config=STANDALONE)
    with pytest.raises(ValueError, match="allow_anonymous"):
        site.serve_mqtt("192.0.2.1:1883")
    with pytest.raises(MqttError, match="users"):
        site.serve_mqtt("127.0.0.1:0", password_file=tmp_path / "users")


async def test_leaving_stops_the_listener_and_frees_its_port():
    endpoint = "127.0.0.1:0"
    for _ in range(2):
        async with peerchannel.join(**local(config=STANDALONE)) as site:
            [endpoint] = (await site.serve_mqtt(endpoint)).endpoints
            with pytest.raises(ValueError, match="already"):
                await site.serve_mqtt("127.0.0.1:0")


def test_a_listener_opens_the_endpoints_of_mosquitto_conf(join, tmp_path):
    site = join(config=STANDALONE)
    conf = tmp_path / "mosquitto.conf"
    conf.write_text("listener 0 127.0.0.1\nprotocol websockets\nallow_anonymous true\n")
    with site.serve_mosquitto_conf(conf) as listener:
        assert [url.rsplit(":", 1)[0] for url in listener.endpoints] == ["ws://127.0.0.1"]
    conf.write_text("psk_file keys\n")
    with pytest.raises(MqttError, match="psk_file"):
        site.serve_mosquitto_conf(conf)
    with pytest.raises(ValueError, match="client CA"):
        site.serve_mqtt("127.0.0.1:0", require_certificate=True)
