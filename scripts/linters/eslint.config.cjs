// CommonJS, because only `require` follows NODE_PATH to the packages, which are outside the checkout.
const js = require("@eslint/js");
const globals = require("globals");
const typescript = require("typescript-eslint");

module.exports = [
  js.configs.recommended,
  ...typescript.configs.recommended.map((config) => ({ ...config, files: ["**/*.ts"] })),
  { files: ["src/ui/**/*.js"], languageOptions: { globals: globals.browser } },
  { ignores: ["src/ui/**"], languageOptions: { globals: globals.node } },
];
