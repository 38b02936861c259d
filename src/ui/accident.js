// An accident is a deletion with its consequences, or a burst of deletions. The member folds it into one line with a range.

import { lockedApis, permissions, setup } from './api.js';
import { ago, button, el, linkTo, plain, put, shortened, shown, time, toBytes } from './dom.js';
import { bytesOf, search } from './history.js';
import { folder } from './keys.js';
import { leasedOption, restoreDialog } from './restore.js';

/**
 * @typedef {object} Line
 * @property {number} api
 * @property {{ count: number, since: string, until: string }} accident
 * @property {string} intent
 * @property {string} [time]
 * @property {string} [object]
 * @property {string} [namespace]
 * @property {boolean} [dir]
 */

/** @typedef {{ key?: string, prefix?: unknown, namespace?: string, exclude?: string }} Filter */

/** The overview shows a deletion of so many keys, or of a namespace. */
const LARGE = 5;

/** @type {(line: Line) => string} */
export const nameOf = line => bytesOf(line, 'object') ?? bytesOf(line, 'key') ?? '';

/** @type {(line: Line) => string} */
export const rangeOf = ({ api, accident: { since, until } }) => `${api === 2 ? 'index ' : ''}${since}${since === until ? '' : ` to ${until}`}`;

/** @type {(line: Line) => unknown[]} */
const headline = line => [el('b', shortened(nameOf(line))), ' ', shown(toBytes(line.intent)), line.time && [', ', time(line.time)]];

/**
 * The undo covers only what the timeline has shown, and only the line's Kubernetes cluster.
 * @type {(line: Line, filter: Filter) => Filter}
 */
function selectionOf(line, { key = '', prefix, namespace, exclude }) {
	const root = bytesOf(line, 'root') ?? '';
	if (!key || (namespace && root.startsWith(key))) return { key: root, prefix: true, namespace, exclude };
	return { key: line.dir && !prefix ? folder(line.api, key) : key, prefix: Boolean(prefix || line.dir), namespace, exclude };
}

/** @type {(line: Line, filter: Filter) => HTMLElement} */
export function singleChanges(line, filter) {
	const { since: from, until: to } = line.accident;
	return linkTo('timeline', { api: line.api, ...selectionOf(line, filter), from, to, single: 1 }, 'Show the single changes');
}

/**
 * An object that was deleted with its namespace can't return alone.
 * @type {(line: Line) => unknown}
 */
export function namespaceDeletions(line) {
	const filter = { key: bytesOf(line, 'root'), prefix: 1, namespace: bytesOf(line, 'namespace'), deleted: 1 };
	return filter.namespace && linkTo('timeline', filter, 'Show all deletions in the namespace');
}

/** @type {(line: Line, selection: Filter) => void} */
function openUndo(line, selection) {
	const [{ key, prefix, namespace, exclude }, { count, since, until }] = [selection, line.accident];
	const limits = Object.entries({ [prefix ? 'below' : 'only']: key, 'in the namespace': namespace, without: exclude });
	const words = limits.map(([word, name]) => name && [`, ${word} `, el('code', shown(name))]);
	const isPart = key && !bytesOf(line, 'root')?.startsWith(key);
	const content = [
		el('div', headline(line)),
		el('div.note', `The deletions of ${rangeOf(line)}`, words, '. ', isPart && namespaceDeletions(line)),
		(count > 1 || line.dir) && leasedOption()
	];
	restoreDialog('Undo a deletion', () => ({ api: line.api, ...selection, since, until }))(content, true);
}

/**
 * A button for each accident that the user may undo.
 * @type {(lines: Line[], filter: Filter) => Promise<Map<Line, HTMLElement>>}
 */
export async function undoButtons(lines, filter) {
	const [buttons, granted] = [new Map(), new Map()];
	for (const line of lines.filter(one => one.accident)) {
		const selection = selectionOf(line, filter);
		const id = `${line.api}${selection.key}`;
		if (!granted.has(id)) granted.set(id, await permissions(line.api, selection.key, selection.prefix));

		const title = `Undo the deletion of ${plain(nameOf(line))}`;
		if (granted.get(id).write) buttons.set(line, button('Undo…', () => openUndo(line, selection), { title }));
	}
	return buttons;
}

/** @type {(box: HTMLElement, signal: AbortSignal) => Promise<void>} */
export async function showLastAccident(box, signal) {
	// Browsers log each rejected request. The history of an API without auth may need the login of the other one.
	const granted = await Promise.all((await lockedApis()).map(async (/** @type {number} */ api) => (await permissions(api, '', true)).history));
	if (setup.noHistory || (granted.length && !granted.includes(true))) return;

	const { found } = await search('/history', { prefix: true, feed: true, fold: true, 'deletion-starts': true }, signal);
	const line = found.find(({ accident, object }) => accident && (accident.count >= LARGE || object?.startsWith('Namespace ')));
	if (!line) return;

	const undo = (await undoButtons([line], {})).get(line);
	const text = el('span', headline(line), line.time && ` (${ago(line.time)})`);
	put(box, el('h2', 'Last large deletion'), el('p.actions', text, undo, singleChanges(line, {})));
}
