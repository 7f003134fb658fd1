"""Usage: paho_client.py PORT ID [PAYLOAD...]. Publishes the payloads, or else prints messages."""

import sys

import paho.mqtt.client as paho

port, client_id, *payloads = sys.argv[1:]
# Release 2 needs the version of its callbacks as the first argument.
versions = [paho.CallbackAPIVersion.VERSION2] if hasattr(paho, "CallbackAPIVersion") else []
client = paho.Client(*versions, client_id=client_id, clean_session=bool(payloads))
client.connect("127.0.0.1", int(port))
if payloads:
    client.loop_start()
    for sent in [client.publish("test/paho", payload, qos=1) for payload in payloads]:
        sent.wait_for_publish()
    client.disconnect()
else:
    client.on_message = lambda _client, _data, message: print(message.payload.decode(), flush=True)
    client.subscribe("test/#", qos=1)
    client.loop_forever()
