import js from '@eslint/js';
import globals from 'globals';

export default [
	js.configs.recommended,
	{ rules: { eqeqeq: 'error', 'no-var': 'error', 'prefer-const': 'error' } },
	{ files: ['src/ui/**'], languageOptions: { globals: globals.browser } },
	{ ignores: ['src/ui/**'], languageOptions: { globals: globals.node } }
];
