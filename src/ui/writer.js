// Writes a plan, and checks that Kubernetes keeps the objects. `tools/ringctl/src/v3/undo/objects.rs` has the same rules.

import { Failure, call, request, write } from './api.js';
import { count, pause, toUrl } from './dom.js';
import { isLeftOut, isObject, isWritable, readPlan } from './plan.js';

/** @typedef {import('./plan.js').Plan} Plan */
/** @typedef {import('./plan.js').Step} Step */

/** A member with the default limits accepts such a transaction. */
const [TRANSACTION_KEYS, TRANSACTION_BYTES] = [128, 1 << 20];
const ROUND_MS = 500;
/** Controllers get this long to react to the last write. */
const QUIET_MS = 5000;
/** The namespace controller takes less time than this from one object to the next. */
const SWEEP_MS = 2000;
const ATTEMPTS_MAX = 5;

/**
 * The transactions in their order. The garbage collector deletes dependents that it sees without their owner, so a family shares
 * one as far as it fits.
 * @type {(steps: Step[]) => Step[][]}
 */
function transactions(steps) {
	/** @type {Step[][]} */
	const all = [];
	let [keys, bytes] = [0, 0];
	for (const step of steps.toSorted((one, other) => (one.rank ?? 0) - (other.rank ?? 0) || one.created - other.created)) {
		const last = all.at(-1);
		const isRelated = last && isObject(step) && step.family === last[0].family;
		if (!isRelated) [keys, bytes] = [0, 0];
		keys += 1;
		bytes += 2 * step.key.length + step.value.length;
		if (isRelated && keys <= TRANSACTION_KEYS && bytes <= TRANSACTION_BYTES) last.push(step);
		else all.push([step]);
	}
	return all;
}

/**
 * Returns the revision (0 in the v2 API), or null if a key has changed since the plan.
 * @type {(steps: Step[]) => Promise<number | null>}
 */
async function commit(steps) {
	const [{ api, key, value, current, dir }] = steps;
	try {
		if (dir) return await request(`/v2/keys${toUrl(key)}?dir=true&prevExist=false`, { api, method: 'PUT' }).then(() => 0);
		if (api === 2) return (await write(api, key, value, current ? { modified: current } : null, 0)) ? 0 : null;

		const compare = steps.map(step => ({ key: btoa(step.key), target: 'MOD', result: 'EQUAL', mod_revision: String(step.current) }));
		const success = steps.map(step => {
			const lease = String(BigInt.asIntN(64, BigInt(`0x${step.newLease ?? 0}`)));
			return { request_put: { key: btoa(step.key), value: btoa(step.value), lease } };
		});
		const { succeeded, header } = await call('kv/txn', { compare, success });
		return succeeded ? Number(header.revision) : null;
	} catch (error) {
		if (error instanceof Failure && /^(Not a |Key already)|lease not found/.test(error.message)) return null;
		throw error;
	}
}

/** @type {(key: string) => Promise<unknown>} */
const touch = key =>
	call('kv/txn', {
		compare: [{ key: btoa(key), target: 'VERSION', result: 'GREATER', version: '0' }],
		success: [{ request_put: { key: btoa(key), ignore_value: true, ignore_lease: true } }]
	});

/** @type {(step: Step, kind: string) => boolean} */
const isKind = (step, kind) => Boolean(step.object?.startsWith(`${kind} `));

/** One restore. Its fields tell how far it has come, also after an error. */
export class Writer {
	/** @type {Map<string, number>} The revision of the last write of each key. */
	written = new Map();
	/** @type {Step[]} Plain keys that others have changed since the preview. */
	changed = [];
	/** @type {Step[]} Why the restore has failed. */
	problems = [];
	/** @type {Map<string, Step>} The claims and volumes whose data is lost. */
	lost = new Map();
	/** @type {Map<string, number>} Has each key that the restore is responsible for. */
	#attempts = new Map();
	/** @type {Map<string, Step>} Written objects with a risk. */
	#risks = new Map();

	/**
	 * @param {(text: string) => void} progress
	 * @param {AbortSignal} signal
	 */
	constructor(progress, signal) {
		this.progress = progress;
		this.signal = signal;
	}

	/**
	 * @param {Plan} preview
	 * @param {(step: Step) => boolean} isWanted
	 */
	async run(preview, isWanted) {
		const chosen = preview.steps.filter(isWanted);
		for (const step of chosen) this.#attempts.set(step.key, 0);
		for (const step of preview.steps) if (step.lost && !isWritable(step)) this.lost.set(step.key, step);
		if (!chosen.some(isObject)) return this.#write(chosen);

		// A deletion that was under way may have taken more objects since the preview. Other new deletions aren't part of this undo.
		const isOpen = preview.query.since || !preview.query.prefix || chosen.some(step => step.stopsDeletion);
		/** @param {Step} step */
		const isDue = step => isObject(step) && isWanted(step) && Boolean(isOpen || this.#attempts.has(step.key));
		const objects = await this.#afterSweep(preview, isDue);
		await this.#write([...chosen.filter(step => !isObject(step)), ...objects]);

		// What the preview has announced isn't a failure.
		const leftOut = new Set(preview.steps.filter(isLeftOut).map(step => step.key));
		const failed = (await this.#check(preview, isDue)).filter(step => !leftOut.has(step.key) || this.written.has(step.key));
		for (const step of failed) if (step.lost) this.lost.set(step.key, step);
		for (const step of chosen) if (step.risk && (step.lost || !this.#risks.get(step.key)?.lost)) this.#risks.delete(step.key);
		this.problems = [...failed, ...this.#risks.values()];
	}

	/** @param {Plan} preview */
	async #planAgain({ query }) {
		// The plan for a live key has dependents only with this option.
		const deletion = query.deletion || !query.prefix;
		return { begun: performance.now(), ...(await readPlan({ ...query, deletion, diff: false }, this.signal)) };
	}

	/**
	 * The objects to write, as soon as no namespace is being emptied: operators would replace what vanishes from an active one.
	 * Doesn't wait while a finalizer holds an object, which can still be saved.
	 * @param {Plan} preview
	 * @param {(step: Step) => boolean} isDue
	 */
	async #afterSweep(preview, isDue) {
		const first = preview.steps.filter(isDue);
		if (!first.some(step => step.stopsDeletion && isKind(step, 'Namespace'))) return first;

		let [most, grown, wasHeld] = [0, 0, false];
		for (;;) {
			const { steps, begun } = await this.#planAgain(preview);
			const due = steps.filter(isDue);
			const [stopped, deleted] = [due.filter(step => step.stopsDeletion), due.filter(step => !step.stopsDeletion)];
			if (deleted.length > most) [most, grown] = [deleted.length, performance.now()];

			const isSwept = stopped.length > 0 && deleted.some(step => !isKind(step, 'Pod'));
			const isHeld = stopped.some(step => !isKind(step, 'Namespace'));
			if (!isSwept || (isHeld && wasHeld) || begun - grown >= SWEEP_MS) return due;

			wasHeld = isHeld;
			this.progress('Waiting until Kubernetes stops emptying the namespace… Keep this dialog open.');
			await pause(ROUND_MS);
		}
	}

	/** @param {Step[]} steps */
	async #write(steps) {
		const queue = transactions(steps).reverse();
		let [done, isOutdated] = [0, false];
		for (let batch; (batch = queue.pop()); ) {
			// Later objects may depend on one that wasn't written.
			if (isOutdated && isObject(batch[0])) continue;
			this.signal.throwIfAborted();
			this.progress(`Restoring… ${count(done)} of ${count(steps.length)}`);

			let revision;
			try {
				revision = await commit(batch);
			} catch (error) {
				if (batch.length === 1 || !/too many operations|too large|larger than max/.test(String(error))) throw error;
				queue.push(...batch.map(step => [step]).reverse());
				continue;
			}

			for (const step of batch) {
				this.#attempts.set(step.key, (this.#attempts.get(step.key) ?? 0) + 1);
				if (revision !== null) {
					this.written.set(step.key, revision);
					if (step.risk) this.#risks.set(step.key, step);
					if (step.lost) this.lost.set(step.key, step);
				} else if (isObject(step)) isOutdated = true;
				else this.changed.push(step);
			}
			done += batch.length;
		}
	}

	/**
	 * Plans and writes again until the objects stay. Returns those that haven't.
	 * @param {Plan} preview
	 * @param {(step: Step) => boolean} isDue
	 * @returns {Promise<Step[]>}
	 */
	async #check(preview, isDue) {
		const untouched = [...preview.touch];
		let lastWrite = performance.now();
		for (;;) {
			this.progress('Checking that the objects stay… Keep this dialog open.');
			await pause(ROUND_MS);
			const { steps, begun } = await this.#planAgain(preview);

			const due = steps.filter(isDue);
			const hopeless = due.filter(step => this.#attempts.get(step.key) === ATTEMPTS_MAX);
			if (due.length && !hopeless.length) {
				await this.#write(due);
				lastWrite = performance.now();
				continue;
			}

			// This also precedes a failure, because a repeated undo wouldn't know these workloads.
			for (const key of untouched.splice(0)) await touch(key);
			if (hopeless.length) return hopeless.map(keepsBeingDeleted);
			if (begun - lastWrite < QUIET_MS) continue;

			// Nothing is missing without these, as with a Job whose TTL has passed meanwhile.
			for (const step of steps) if (step.reason && !step.risk && !step.differs) this.written.delete(step.key);
			return steps.filter(step => !isWritable(step) && !step.differs && this.#isProblem(step));
		}
	}

	/** @param {Step} step A blocked or skipped key. */
	#isProblem({ key, obstacle, risk, currentCreated }) {
		// The UID of an encrypted object is unreadable, so only its revision shows that it is the restored one.
		if (obstacle) return !currentCreated || currentCreated !== this.written.get(key);
		return risk && this.#attempts.has(key);
	}
}

/** @type {(step: Step) => Step} */
const keepsBeingDeleted = step => ({
	...step,
	obstacle: `it keeps being deleted, probably by ${step.suspect ?? 'a controller'}. Stop that, and repeat the undo`
});
