import js from "@eslint/js";
import globals from "globals";

// Names and payloads come from other members, so nothing on the page may parse a string as HTML.
const message = "Strings stay text: use textContent, or the helpers of dom.js.";
const htmlProperties = [
  "innerHTML",
  "outerHTML",
  "insertAdjacentHTML",
  "setHTML",
  "setHTMLUnsafe",
  "parseHTMLUnsafe",
  "createContextualFragment",
  "srcdoc",
];

export default [
  { ignores: ["vendor/"] },
  js.configs.recommended,
  {
    rules: {
      eqeqeq: "error",
      "no-eval": "error",
      "no-implied-eval": "error",
      "no-new-func": "error",
      "no-script-url": "error",
      "no-shadow": "error",
      "no-var": "error",
      "prefer-const": "error",
      "no-restricted-globals": ["error", { name: "DOMParser", message }],
      "no-restricted-properties": [
        "error",
        ...htmlProperties.map((property) => ({ property, message })),
        ...["write", "writeln"].map((property) => ({ object: "document", property, message })),
      ],
      "no-restricted-syntax": [
        "error",
        {
          selector: `ObjectExpression > Property[key.name=/^(${htmlProperties.join("|")})$/]`,
          message,
        },
      ],
    },
  },
  {
    files: ["src/**"],
    languageOptions: { globals: { ...globals.browser, cytoscape: "readonly", uPlot: "readonly" } },
  },
  {
    // These run in Node, and pass functions to the browser.
    files: ["scripts/**", "tests/**"],
    languageOptions: { globals: { ...globals.node, ...globals.browser } },
  },
];
