import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { files: ["gateway/**"], languageOptions: { globals: globals.browser } },
  { files: ["tests/**"], languageOptions: { globals: globals.node } },
  // These tests also have code that runs in the page.
  { files: ["tests/console/**"], languageOptions: { globals: globals.browser } },
];
