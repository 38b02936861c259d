// Reads the plan of a restore from the member.

import { bytesOf, search } from './history.js';

/** @typedef {import('./history.js').Query} Query */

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
 * @property {string} [shortDiff]
 * @property {string} [reason] Why a Kubernetes object is skipped.
 * @property {string[]} [notes]
 * @property {number} [rank] Objects are written in this order.
 * @property {number} [family] An owner and its dependents have the same one.
 * @property {boolean} [stopsDeletion] The object exists, but is being deleted.
 * @property {string} [suspect] Who may be deleting the object.
 * @property {boolean} [risk] The user should read the notes or the reason.
 * @property {boolean} [lost] The data of a volume doesn't return.
 * @property {string} [remedy] How ringctl restores an object that is left out: `key`, `exact`, `apply` or `edit`.
 * @property {boolean} [differs] The object is skipped because it exists.
 * @property {number} [currentCreated] The revision that created the encrypted object which is in the way.
 */

/**
 * @typedef {object} Plan
 * @property {Query} query Gives the same past again, even if the user has entered an age.
 * @property {Step[]} steps
 * @property {Set<string>} touch Workloads whose controllers need a write to notice that Pods are missing.
 * @property {number} compared
 * @property {{ revision: number, index: number, time?: string }} at
 */

const BYTES_MAX = 64 << 20;

/** @type {(step: Step) => boolean} */
export const isObject = step => step.family !== undefined;

/** @type {(step: Step) => boolean} */
export const isWritable = step => !step.obstacle && !step.reason;

/**
 * Whether the user may miss a key that isn't written.
 * @type {(step: Step) => boolean}
 */
export const isLeftOut = step => Boolean(step.obstacle || (step.reason && step.risk));

/** @type {(query: Query, signal: AbortSignal) => Promise<Plan>} */
export async function readPlan(query, signal) {
	// Several pages can have the same key from outside of the selection.
	const [steps, touch] = [new Map(), new Set()];
	let [next, compared, bytes] = ['', 0, 0];
	for (;;) {
		const { found, end } = await search('/history/at', { ...query, undo: true, dependents: query.api === 3, continue: next }, signal);
		for (const line of [...found, ...end.skipped]) {
			const key = bytesOf(line, 'key');
			steps.set(key, { ...line, key, value: bytesOf(line, 'value') ?? '' });
			bytes += JSON.stringify(line).length;
		}
		if (bytes > BYTES_MAX) throw new Error('This is too much data for a browser. Use ringctl restore.');

		for (const key of end.touch ?? []) touch.add(bytesOf({ key }, 'key'));
		compared += end.compared;
		query = { ...query, ...(query.since ? { since: end.since, until: end.until } : { at: end.moment }) };
		next = end.next;
		if (!next) return { query, steps: [...steps.values()], touch, compared, at: end.at };
	}
}
