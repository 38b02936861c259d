// What the console knows about the keys and objects of Kubernetes. A root is the prefix of one cluster, such as `/registry/`.

import { list, read } from './api.js';

/** Each root has this key, because Kubernetes refuses to delete it. */
const MARK = 'namespaces/kube-system';

/**
 * The roots that contain a prefix, or else those below it.
 * @type {(prefix: string, signal?: AbortSignal) => Promise<string[]>}
 */
export async function rootsAround(prefix, signal) {
	for (const { index } of prefix.matchAll(/\//g)) {
		const root = prefix.slice(0, index + 1);
		const mark = await read(3, root + MARK, signal, true).catch((/** @type {import('./api.js').Failure} */ error) => {
			// The user's permissions may begin further down.
			if (!error.isAboutLogin) throw error;
		});
		if (mark) return [root];
	}

	const options = { find: `/${MARK}`, limit: 1000, signal };
	const keys = (await list(3, prefix, options)).entries.map(({ name }) => prefix + name);
	return keys.filter(key => key.endsWith(options.find)).map(key => key.slice(0, -MARK.length));
}

/** @type {(root: string, signal: AbortSignal) => Promise<string[]>} */
export async function namespacesOf(root, signal) {
	const options = { limit: 1000, signal };
	return (await list(3, `${root}namespaces/`, options)).entries.map(({ name }) => name);
}

/**
 * An object's YAML without managedFields and the last-applied copy, which push the spec off the screen. The member indents each
 * level by two spaces, also in texts of several lines, so the indentation identifies a field.
 * @type {(yaml: string) => string}
 */
export const shortYaml = yaml =>
	yaml.replace(/^metadata:\n(?:(?: .*)?\n)*/m, metadata =>
		metadata
			.replace(/^ {2}managedFields:.*\n(?:(?: {2}[- ].*)?\n)*/m, '')
			.replace(/^ {4}kubectl\.kubernetes\.io\/last-applied-configuration:.*\n(?:(?: {5}.*)?\n)*/m, '')
			.replace(/^ {2}annotations:\n(?! {3})/m, '')
	);

/**
 * The command that restores only one key. `moment` has its option, and `remedy` is that of a step in a plan.
 * @type {(key: string, object: string | undefined, moment: string, remedy: string) => string}
 */
export function restoreCommand(key, object, moment, remedy) {
	const word = /^[\w./:@-]+$/.test(key) ? key : `'${key.replaceAll("'", "'\\''")}'`;
	const yaml = object?.startsWith('Secret ') ? ' --yaml --show-secrets' : ' --yaml';
	const end = { exact: ' --exact', apply: `${yaml} | kubectl apply -f -`, edit: yaml }[remedy] ?? '';
	return `ringctl restore ${word} ${moment}${end}`;
}
