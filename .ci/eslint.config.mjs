import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { files: ["gateway/**"], languageOptions: { globals: globals.browser } },
  // The gateway serves these modules without indentation; see gateway/crates/admin/src/console/bundle.rs.
  {
    files: ["gateway/console/**"],
    ignores: ["**/workbench/starters.js"],
    rules: { "no-multi-str": "error", "no-restricted-syntax": ["error", "TemplateElement[value.raw=/\\n/]"] },
  },
  { files: ["tests/**"], languageOptions: { globals: globals.node } },
  // These tests also have code that runs in the page.
  { files: ["tests/console/**"], languageOptions: { globals: globals.browser } },
];
