import js from '@eslint/js'
import globals from 'globals'

export default [
  js.configs.recommended,
  {files: ['**/*.jsx'], languageOptions: {parserOptions: {ecmaFeatures: {jsx: true}}}},
  {
    // Both kinds, since a test in Node.js passes functions to a page.
    languageOptions: {globals: {...globals.node, ...globals.browser}},
    rules: {
      eqeqeq: 'error',
      'prefer-const': ['error', {destructuring: 'all'}],
      'no-unused-vars': ['error', {varsIgnorePattern: '^_', argsIgnorePattern: '^_'}],
    },
  },
]
