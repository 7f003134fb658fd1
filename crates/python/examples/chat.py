"""A chat on the local network: python chat.py NAME PASSWORD_FILE"""

import sys
from threading import Thread

from peerchannel.blocking import join

sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
with join("kitchen", name=sys.argv[1], password_file=sys.argv[2]) as mesh:
    chat = mesh.channel("chat")
    lines = (f"{item}\n" for item in chat.subscribe())
    Thread(target=sys.stdout.writelines, args=[lines]).start()
    for line in sys.stdin:
        chat.publish(line.rstrip("\n"))
