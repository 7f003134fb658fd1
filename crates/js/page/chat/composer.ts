// The field in which the user writes. Its draft survives a reload.

import { byId, setText } from "../dom.js";
import { load, save } from "../support.js";
import { TEXT_LENGTH_MAX } from "./preview.js";

/** `send` returns whether it has taken the text. */
export function setUpComposer(scope: string, send: (text: string) => boolean): void {
  const form = byId<HTMLFormElement>("composer");
  const input = byId<HTMLTextAreaElement>("message");
  const storageName = `draft ${scope}`;

  const showError = (text: string) => (byId("composer-error").textContent = text);
  const onChanged = () => {
    save("sessionStorage", storageName, input.value);
    form.classList.toggle("empty", input.value.trim() === "");
    showError("");
    input.style.height = "";
    if (input.value !== "") input.style.height = `${input.scrollHeight}px`;
  };

  input.value = load("sessionStorage", storageName);
  onChanged();
  input.oninput = onChanged;
  input.onkeydown = (event) => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    form.requestSubmit();
  };
  // The field keeps the focus, and a phone its keyboard.
  byId("send").onmousedown = (event) => event.preventDefault();
  form.onsubmit = (event) => {
    event.preventDefault();
    const text = input.value.trim();
    if (text.length > TEXT_LENGTH_MAX) {
      showError(`This has ${text.length} characters, and the limit is ${TEXT_LENGTH_MAX}.`);
    } else if (text === "" || send(text)) {
      input.value = "";
      onChanged();
    } else {
      showError("Too many messages are not delivered yet. Wait, or retry or discard them.");
    }
  };
  if (matchMedia("(pointer: fine)").matches) input.focus();
}

/** `missing` names the rights that the member lacks. */
export function restrictComposer(mayPublish: boolean, missing: string): void {
  byId<HTMLTextAreaElement>("message").disabled = !mayPublish;
  byId<HTMLButtonElement>("send").disabled = !mayPublish;
  byId("composer-rights").hidden = missing === "";
  setText(byId("composer-rights"), missing);
}
