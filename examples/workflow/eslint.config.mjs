import js from "@eslint/js";
import globals from "globals";

export default [{ ignores: [".well-known"] }, js.configs.recommended, { languageOptions: { globals: globals.node } }];
