// CommonJS, because `require` finds the linters that tests/run installs outside the checkout.
const js = require("@eslint/js");

const HTML_PARSERS = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "createContextualFragment"];

module.exports = [
  js.configs.recommended,
  {
    files: ["**/*.js"],
    rules: {
      eqeqeq: "error",
      "no-eval": "error",
      "no-var": "error",
      "prefer-const": "error",
      "no-restricted-properties": [
        "error",
        ...HTML_PARSERS.map((property) => ({ property, message: "Build elements with dom.js, so names stay text." })),
      ],
      // tsc checks names against the browser's declarations.
      "no-undef": "off",
    },
  },
];
