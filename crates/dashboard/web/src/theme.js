/** @file The light and dark themes: follows the system until the user picks the other one. */

import { byId, create } from "./dom.js";

const STORAGE_KEY = "peerchannel-theme";

/** @param {() => void} onChange Called when canvases must take new colors. */
export function watchTheme(onChange) {
  const button = byId("theme");
  const prefersDark = matchMedia("(prefers-color-scheme: dark)");
  const system = () => (prefersDark.matches ? "dark" : "light");
  let choice = withStorage((storage) => storage.getItem(STORAGE_KEY));
  const other = () => ((choice ?? system()) === "dark" ? "light" : "dark");

  function apply() {
    document.documentElement.dataset.theme = choice ?? system();
    button.textContent = other() === "dark" ? "Dark theme" : "Light theme";
    onChange();
  }

  button.addEventListener("click", () => {
    choice = other() === system() ? null : other();
    withStorage((storage) =>
      choice ? storage.setItem(STORAGE_KEY, choice) : storage.removeItem(STORAGE_KEY),
    );
    apply();
  });
  prefersDark.addEventListener("change", apply);
  apply();
}

/**
 * Browsers that block site data throw on any access; the choice then lasts until a reload.
 * @template T
 * @param {(storage: Storage) => T} use
 * @returns {T | null}
 */
function withStorage(use) {
  try {
    return use(localStorage);
  } catch {
    return null;
  }
}

/** @type {Map<string, string>} */
const colors = new Map();

/**
 * A color of base.css in the current theme, in a form that a canvas accepts.
 * @param {string} name The custom property without its dashes.
 * @returns {string}
 */
export function themeColor(name) {
  const key = `${document.documentElement.dataset.theme} ${name}`;
  let color = colors.get(key);
  if (color === undefined) {
    const probe = document.body.appendChild(create("i"));
    probe.style.color = `var(--${name})`;
    color = getComputedStyle(probe).color;
    probe.remove();
    colors.set(key, color);
  }
  return color;
}
