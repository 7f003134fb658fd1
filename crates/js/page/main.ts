// The page of `peerchannel web`: a chat in the mesh that the URL's fragment names.

import { join } from "./peerchannel.js";

const [ticket = "", ...flags] = location.hash.slice(1).split("&");
const mesh = await join(ticket, { open: flags.includes("open"), echo: true });
const chat = mesh.channel("chat");
const input = document.querySelector("input")!;

document.querySelector("form")!.onsubmit = (event) => {
  event.preventDefault();
  void chat.publish(input.value);
  input.value = "";
};

for await (const item of chat.subscribe({ history: 100 })) {
  const line = document.createElement("li");
  line.textContent = item.type === "message" ? item.text : item.description;
  document.querySelector("#log")!.append(line);
}
