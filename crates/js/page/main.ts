// The page of `peerchannel web`: a chat and a whiteboard in the mesh that the URL's fragment names.

import { Whiteboard } from "./board/whiteboard.js";
import { Chat } from "./chat/chat.js";
import { printable } from "./dom.js";
import { showProblem } from "./gate.js";
import { setUpLayout, showMeshName } from "./layout.js";
import { takeLink } from "./link.js";
import { ownName } from "./names.js";
import { People } from "./people.js";
import { setUpRenaming, showOwnName } from "./rename.js";
import { Session } from "./session.js";

// A link that differs only in its fragment does not load the page again.
addEventListener("hashchange", () => location.reload());

const link = takeLink();
if (typeof WebAssembly !== "object") {
  showProblem("no_webassembly");
} else if (typeof link === "string") {
  showProblem(link);
} else {
  const session = new Session(link, ownName());
  // First, so that the Worker loads while the rest is set up.
  void session.run((mesh) => {
    showMeshName(printable(mesh.meshName));
    showOwnName(mesh.name);
    people.attach(mesh);
    return Promise.all([chat.attach(mesh), whiteboard.attach(mesh)]);
  });
  const chat = new Chat(link.ticket);
  const whiteboard = new Whiteboard();
  const people = new People((labelOf) => chat.relabel(labelOf));
  setUpRenaming((name) => session.rename(name));
  setUpLayout();
}
