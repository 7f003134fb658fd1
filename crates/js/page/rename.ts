// The dialog in which the user takes another name.

import { byId } from "./dom.js";
import { cleanName, ownName, setOwnName } from "./names.js";

/** Shows the name with which the node joined. A name from an invitation cannot be changed. */
export function showOwnName(name: string): void {
  byId("own-name").textContent = name;
  byId<HTMLButtonElement>("rename").disabled = name !== ownName();
}

export function setUpRenaming(onRenamed: (name: string) => void): void {
  const dialog = byId<HTMLDialogElement>("rename-dialog");
  const input = byId<HTMLInputElement>("name");
  byId("own-name").textContent = ownName();

  byId("rename").onclick = () => {
    input.value = ownName();
    input.setCustomValidity("");
    dialog.showModal();
    input.select();
  };
  input.oninput = () => input.setCustomValidity(cleanName(input.value) ? "" : "Enter a name.");
  byId("rename-cancel").onclick = () => dialog.close();
  byId("rename-form").onsubmit = (event) => {
    event.preventDefault();
    dialog.close();
    const name = cleanName(input.value);
    if (name === "" || name === ownName()) return;
    setOwnName(name);
    byId("own-name").textContent = name;
    onRenamed(name);
  };
}
