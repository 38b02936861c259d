// Restores a prefix or a Kubernetes namespace after a preview. Keys that change in the meantime aren't overwritten.

import { Failure, call, lines, request, write } from './api.js';
import { count, dialog, el, field, plain, plural, put, shown, toBytes, toQuery, toUrl } from './dom.js';
import { unified } from './diff.js';

/**
 * A key in the server's plan.
 * @typedef {object} Step
 * @property {number} api
 * @property {string} key
 * @property {string} value
 * @property {number} created
 * @property {number} current The revision or index that the key must still have, or 0 if it must not exist.
 * @property {boolean} [dir]
 * @property {boolean} [leased]
 * @property {boolean} [terminating]
 * @property {string} [newLease]
 * @property {string} [obstacle]
 * @property {string} [object]
 * @property {string} [diff]
 */

const LISTED_MAX = 500;
const PLAN_BYTES_MAX = 64 << 20;
const CONTROLLERS =
	'Stop all instances of kube-controller-manager before the restore, and start them afterwards. ' +
	'A running one remembers deleted owners, and may delete restored objects again.';

/** @type {(line: Record<string, string>, name: string) => string} */
const bytesOf = (line, name) => (name in line ? toBytes(line[name]) : atob(line[`${name}Base64`] ?? ''));

/** @type {(api: number, query: string, at: string, signal: AbortSignal) => Promise<Step[]>} */
async function readPlan(api, query, at, signal) {
	const steps = [];
	let [page, compared, bytes] = [toQuery({ at }), 0, 0];
	while (page) {
		const path = `/history/at?undo=true&diff=true&api=${api}&${query}&${page}`;
		let end;
		for await (const line of lines(await request(path, { api, signal, isStream: true }))) {
			if (line.error) throw new Error(line.error);
			if (line.end) end = line;
			else steps.push({ ...line, key: bytesOf(line, 'key'), value: bytesOf(line, 'value') });
			bytes += JSON.stringify(line).length;
		}

		if (!end) throw new Error('The response is incomplete. Try again.');
		if (bytes > PLAN_BYTES_MAX) throw new Error('This is too much data for a browser. Use ringctl restore.');
		compared += end.compared;
		page = end.next && toQuery({ at: end.moment, continue: end.next });
	}

	if (!compared) throw new Error('There were no such keys at this moment. The timeline shows when they existed.');
	return steps;
}

/**
 * Returns false if the key has changed since the preview.
 * @param {Step} step
 */
async function writeStep({ api, key, value, current, dir, newLease = '0' }) {
	try {
		if (dir) return (await request(`/v2/keys${toUrl(key)}?dir=true&prevExist=false`, { api, method: 'PUT' })).ok;
		if (api === 2) return await write(api, key, value, current ? { modified: current } : null, 0);

		const lease = String(BigInt.asIntN(64, BigInt(`0x${newLease}`)));
		const compare = [{ key: btoa(key), target: 'MOD', result: 'EQUAL', mod_revision: String(current) }];
		const success = [{ request_put: { key: btoa(key), value: btoa(value), lease } }];
		return (await call('kv/txn', { compare, success })).succeeded === true;
	} catch (error) {
		if (error instanceof Failure && /^(Not a |Key already)|lease not found/.test(error.message)) return false;
		throw error;
	}
}

/** @type {(steps: Step[], action: (step: Step) => string) => unknown[]} */
function listOf(steps, action) {
	const items = steps.slice(0, LISTED_MAX).map(step => {
		const note = step.obstacle ?? (step.leased && 'had a lease or a TTL');
		const name = [el('code', shown(step.key)), note && el('small', ` ${note}`)];
		const content = step.diff ? el('details', el('summary', name), unified(step.diff)) : el('span', name);
		return el('li', el('b', action(step)), content);
	});
	const more = steps.length - items.length;
	return [el('ul.plan', items), more > 0 && el('p.note', `And ${count(more)} more.`)];
}

/** @type {(steps: Step[], text: string) => unknown} */
const warning = (steps, text) => steps.length > 0 && el('p.warning', `${plural(steps.length, 'key')} ${text}.`);

/** @type {(steps: Step[], chosen: Step[]) => unknown[]} */
function preview(steps, chosen) {
	const written = new Set(chosen);
	const created = chosen.filter(step => !step.current);
	const blocked = steps.filter(step => step.obstacle);
	const skipped = steps.filter(step => !written.has(step) && !step.obstacle);
	const permanent = chosen.filter(step => step.leased && !step.newLease);
	const terminating = chosen.filter(step => step.terminating);

	const counts = `${count(created.length)} to create, ${count(chosen.length - created.length)} to replace.`;
	return [
		el('p', el('b', counts), ' All other keys stay.'),
		listOf([...blocked, ...chosen, ...skipped], step => (!written.has(step) ? 'skip' : step.current ? 'replace' : 'create')),
		warning(blocked, 'cannot be restored'),
		warning(skipped, 'had a lease or a TTL, and will be skipped'),
		warning(permanent, 'had a lease or a TTL, but will never expire'),
		warning(terminating, 'had a deletionTimestamp, and will be deleted again unless you choose an earlier moment'),
		created.some(step => step.object || step.key.startsWith('/registry/')) && el('p.warning', CONTROLLERS)
	];
}

/** @type {(steps: Step[], status: Element, signal: AbortSignal) => Promise<void>} */
async function writeAll(steps, status, signal) {
	const changed = [];
	let restored = 0;
	try {
		// In the order of their creation, a Namespace precedes its objects, and an owner its dependents.
		for (const step of steps.sort((one, other) => one.created - other.created)) {
			signal.throwIfAborted();
			put(status, el('p', `Restoring… ${count(restored)} of ${count(steps.length)}`));
			if (await writeStep(step)) restored += 1;
			else changed.push(step);
		}
	} finally {
		const kept = [warning(changed, 'changed after the preview'), listOf(changed, () => 'kept')];
		put(status, el('p', el('b', `Restored ${plural(restored, 'key')}.`)), kept);
	}
}

/** @type {(name: string, label: string) => Element} */
const checkbox = (name, label) => el('label', el('input', { type: 'checkbox', name }), ` ${label}`);

/**
 * Opens the dialog. `at` is the moment whose state returns.
 * @param {{api: number, key?: string, prefix?: boolean, namespace?: string, at?: string | number}} selection
 */
export function openRestore({ api, key = '', prefix, namespace, at = '' }) {
	const what = namespace !== undefined ? 'Namespace' : prefix ? 'Prefix' : 'Key';
	const notations = `an age (10m), a UTC time (17:48) or ${api === 3 ? 'rev:N' : 'an index'}`;
	const fields = el(
		'fieldset.restore',
		{ input: forgetPreview },
		field(what, { name: 'selected', value: namespace ?? plain(key), required: !prefix }),
		field(`As it was at: ${notations}`, { name: 'at', value: at, required: true }),
		checkbox('deleted', 'Only deleted keys'),
		checkbox('leased', 'Also keys that had a lease or a TTL')
	);
	const status = el('div', { role: 'status' });
	const closed = new AbortController();
	/** @type {Step[]} The keys that the next click writes. */
	let chosen = [];
	let hasWritten = false;

	function forgetPreview() {
		chosen = [];
		put(status);
		put(accept, 'Preview');
	}

	/** @param {HTMLFormElement} form */
	async function showPreview({ selected, at: moment, deleted, leased }) {
		// The field shows bytes that aren't text as escapes.
		const name = toUrl(selected.value === plain(key) ? key : toBytes(selected.value));
		const selection = namespace !== undefined ? `namespace=${name}` : `key=${name}&prefix=${Boolean(prefix)}`;
		put(status, el('p.note', 'Comparing…'));
		const plan = readPlan(api, `${selection}&deleted=${deleted.checked}`, toBytes(moment.value.trim()), closed.signal);
		const steps = await plan.finally(() => put(status));

		chosen = steps.filter(step => !step.obstacle && (leased.checked || !step.leased));
		put(status, preview(steps, chosen));
		if (chosen.length) put(accept, `Restore ${plural(chosen.length, 'key')}`);
		// A repeated Enter must not confirm a preview that no one has read.
		cancel.focus();
	}

	/** @param {HTMLFormElement} form */
	async function submit(form) {
		const steps = chosen;
		forgetPreview();
		hasWritten ||= steps.length > 0;
		fields.disabled = true;
		put(cancel, 'Cancel');
		try {
			await (steps.length ? writeAll(steps, status, closed.signal) : showPreview(form));
		} finally {
			fields.disabled = false;
			if (steps.length) put(cancel, 'Close');
		}
		// An empty message keeps the dialog open.
		return new Text();
	}

	const box = dialog(`Restore a ${what.toLowerCase()}`, [fields, status], 'Preview', submit);
	const [accept, cancel] = box.querySelectorAll('.actions button');
	box.addEventListener('close', () => {
		closed.abort();
		if (hasWritten) dispatchEvent(new Event('hashchange'));
	});
	if (at) accept.click();
}
