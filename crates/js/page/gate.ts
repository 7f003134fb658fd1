// The card that replaces the page while it cannot join: a problem, or the password form.

import { byId, setText } from "./dom.js";
import { PROBLEMS, type Problem } from "./problems.js";

const gate = byId("gate");
const form = byId<HTMLFormElement>("password-form");
const input = byId<HTMLInputElement>("password");
const submit = byId<HTMLButtonElement>("password-submit");

byId("reload").onclick = () => location.reload();

export function showProblem(problem: Problem, cause?: unknown): void {
  const { title, advice, canReload } = PROBLEMS[problem];
  show(problem, title, advice);
  byId("reload").hidden = !canReload;
  byId("gate-details").hidden = !(cause instanceof Error);
  setText(byId("gate-cause"), cause instanceof Error ? cause.message : "");
}

/** Resolves with the password. The form then stays, disabled, until the join has a result. */
export function askPassword(attempt: "first" | "wrong"): Promise<string> {
  show("password", "Enter the password", "Ask the person who sent you the link for it.");
  byId("reload").hidden = byId("gate-details").hidden = true;
  const isWrong = attempt === "wrong";
  setText(byId("password-error"), isWrong ? "That password is wrong. Try again." : "");
  input.setAttribute("aria-invalid", String(isWrong));
  setBusy(false);
  input.focus();
  input.select();
  form.onsubmit = (event) => event.preventDefault();
  return new Promise((resolve) => {
    const onSubmit = () => {
      setText(byId("password-error"), "");
      setBusy(true);
      resolve(input.value);
    };
    form.addEventListener("submit", onSubmit, { once: true });
  });
}

export function hideGate(): void {
  input.value = "";
  gate.hidden = true;
  byId("app").hidden = false;
}

function show(state: string, title: string, advice: string): void {
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  byId("app").hidden = true;
  gate.hidden = false;
  gate.dataset.state = state;
  form.hidden = state !== "password";
  setText(byId("gate-title"), title);
  setText(byId("gate-advice"), advice);
}

function setBusy(isBusy: boolean): void {
  input.readOnly = submit.disabled = isBusy;
  submit.textContent = isBusy ? "Checking…" : "Join";
}
