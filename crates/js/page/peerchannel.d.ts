// The page imports the package as a file beside it.

export * from "../lib/index.js";
