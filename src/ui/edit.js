// Forms that change keys. They don't overwrite or delete what others have written in the meantime.

import { list, read, remove, removeBelow, sizes, write } from './api.js';
import { diff } from './diff.js';
import { button, count, dialog, el, field, go, link, plain, plural, put, shown, toBytes, toText } from './dom.js';
import { folder, hexOf, parentOf } from './keys.js';
import { rootsAround } from './kubernetes.js';

/** Keys that are deleted or copied at the same time. */
const PARALLEL = 6;
/** Limit for changing keys one by one. */
const KEYS_MAX = 100000;

const reload = () => dispatchEvent(new Event('hashchange'));

/** The text of a value for the editor, and how to convert it back. Text fields change some line ends and zero bytes. */
function editable(value) {
	const text = toText(value);
	const isWindows = text?.includes('\r\n') && !/[^\r]\n|^\n|\r(?!\n)/.test(text);
	if (text !== null && !text.includes('\0') && (isWindows || !text.includes('\r'))) {
		return { text, parse: input => toBytes(isWindows ? input.replace(/\n/g, '\r\n') : input) };
	}
	return {
		isHex: true,
		text: hexOf(value).replace(/(.{47}) /g, '$1\n'),
		parse(input) {
			const digits = input.replace(/\s/g, '');
			if (!/^([0-9a-f]{2})*$/i.test(digits)) throw new Error('Each byte needs two hexadecimal digits.');
			return digits.replace(/../g, byte => String.fromCharCode(parseInt(byte, 16)));
		}
	};
}

/** Why a text isn't JSON, or null if it is. */
function jsonError(text) {
	try {
		JSON.parse(text);
		return null;
	} catch (error) {
		return error.message;
	}
}

/** Edits a key, or creates one if `old` is null. */
export function editor(box, place, old) {
	const { api, path } = place;
	const form = editable(old?.value ?? '');
	const area = el('textarea', { name: 'value', spellcheck: 'false', rows: 14 });
	area.value = form.text;
	const message = el('div', { role: 'alert' });
	const wasJson = /^\s*[[{]/.test(form.text) && !jsonError(form.text);
	let base = old;
	let confirmed;
	const warn = (problem, content, label, accept) => {
		const again = () => {
			accept();
			message.closest('form').requestSubmit();
		};
		put(message, el('div.conflict', el('p.problem', `Not saved: ${problem}`), content, button(label, again)));
	};
	const save = async event => {
		try {
			const key = place.key ?? toBytes(event.target.key.value);
			const value = form.parse(area.value);
			const mistake = wasJson && value !== confirmed && jsonError(area.value);
			if (mistake) {
				warn('the stored value is JSON, but yours is not.', el('p', mistake), 'Store invalid JSON', () => {
					confirmed = value;
				});
				return;
			}
			if (await write(api, key, value, base, Number(event.target.ttl?.value))) {
				if (location.hash === link('keys', { api, path, key })) reload();
				else go('keys', { api, path, key });
				return;
			}
			const now = await read(api, key);
			const change = !now ? 'deleted' : base ? 'changed' : 'created';
			const both = now && [el('p', 'Stored value (−) and yours (+):'), await diff(api, key, now.value ?? '', value)];
			warn(`someone else has ${change} this key in the meantime.`, both, 'Store my value anyway', () => {
				base = now;
			});
		} catch (error) {
			put(message, el('p.problem', error.message));
		}
	};
	box.replaceChildren(
		el('h2', place.key ? shown(place.key) : 'New key'),
		el(
			'form',
			{ submit: save },
			!place.key && field('Key', { name: 'key', required: true, value: plain(path) }),
			el('label', form.isHex ? 'Value in hexadecimal form, because it is not plain text' : 'Value', area),
			!old && field('Delete after this number of seconds (optional)', { name: 'ttl', type: 'number', min: 1 }),
			message,
			el(
				'p.actions',
				el('button.main', 'Save'),
				button('Cancel', () => (old ? reload() : history.back()))
			)
		)
	);
	const first = box.querySelector('input, textarea');
	first.focus();
	// The cursor is behind the prefix.
	if (!old) first.selectionStart = first.value.length;
}

export function deleteKey({ api, key, path }, found) {
	dialog('Delete this key?', el('p', el('code', shown(key))), 'Delete', async () => {
		if (!(await remove(api, key, found))) return 'Not deleted: the key has changed since you opened it.';
		return go('keys', { api, path });
	});
}

/** All keys below a directory. */
async function collect({ api, path }, note) {
	const all = [];
	let next;
	do {
		const page = await list(api, path, { kind: 'all', limit: 1000, from: next });
		all.push(...page.entries);
		next = page.next;
		note.textContent = `Counting… ${count(all.length)}`;
		if (all.length > KEYS_MAX) throw new Error(`There are more than ${count(KEYS_MAX)} keys. Use ringctl for so many.`);
	} while (next);
	return all.map(entry => ({ ...entry, key: folder(api, path) + entry.name }));
}

/** Calls `work` for each item, several at a time. Returns how many results were true. */
async function forAll(items, note, work) {
	let [done, changed, at] = [0, 0, 0];
	await Promise.all(
		Array.from({ length: PARALLEL }, async () => {
			while (at < items.length) {
				if (await work(items[at++])) changed += 1;
				note.textContent = `${count(++done)} of ${count(items.length)}`;
			}
		})
	);
	return changed;
}

/** A dialog that prepares a change of many keys. The change can begin when `prepare` has returned what it needs. */
async function bulk({ path }, [title, action], content, prepare, submit) {
	const note = el('p', { role: 'status' }, 'Counting…');
	let prepared;
	const box = dialog(title, [el('p', el('code', shown(path))), content, note], action, form =>
		prepared ? submit(prepared, note, form) : 'Please wait until the keys are counted.'
	);
	prepared = await prepare(note).catch(error => {
		note.textContent = error.message;
	});
	return box;
}

function kubernetesWarning(path, roots) {
	const names = [shown(roots.slice(0, 3).join(', ')), roots.length > 3 && ', …'];
	const clusters = roots.length > 1 ? `${count(roots.length)} whole Kubernetes clusters` : 'a whole Kubernetes cluster';
	return el(
		'p.warning',
		el('b.problem', `This deletes ${roots[0].startsWith(path) ? clusters : 'objects of a Kubernetes cluster'} (`, names, ').'),
		' It bypasses finalizers and admission checks, and controllers may then stop workloads and destroy volumes. Use kubectl instead.'
	);
}

export function deleteAll(place) {
	const { api, path } = place;
	const warning = el('div', { role: 'alert' });
	bulk(
		place,
		['Delete everything below this prefix?', 'Delete all'],
		warning,
		async note => {
			if (api === 2) {
				const all = await collect(place, note);
				const files = all.filter(entry => !entry.dir);
				note.textContent = `This deletes ${plural(files.length, 'key')}. Keys that change in the meantime are kept.`;
				return { files, directories: [{ key: path, dir: true }, ...all.filter(entry => entry.dir)] };
			}
			const { revision } = await list(api, path, { limit: 1 });
			const roots = await rootsAround(path);
			if (roots.length) put(warning, kubernetesWarning(path, roots));
			const total = (await sizes(api, path)).reduce((sum, group) => sum + group.keys, 0);
			note.textContent = `This deletes ${plural(total, 'key')}.`;
			return { revision };
		},
		async ({ revision, files, directories }, note) => {
			if (api === 3) {
				if ((await removeBelow(path, revision)) === null)
					return 'Nothing was deleted: keys have changed since they were counted.';
			} else {
				const deleted = await forAll(files, note, entry => remove(api, entry.key, entry));
				for (const entry of directories.reverse()) await remove(api, entry.key.replace(/\/$/, ''), entry);
				if (deleted < files.length)
					return `${plural(files.length - deleted, 'key')} changed in the meantime and still exist.`;
			}
			return go('keys', { api, path: parentOf(path) });
		}
	);
}

export function copyAll(place) {
	const { api, path } = place;
	const target = field('New prefix', { name: 'to', required: true, value: plain(path) });
	bulk(
		place,
		['Copy everything below this prefix', 'Copy all'],
		target,
		async note => {
			const files = (await collect(place, note)).filter(entry => !entry.dir);
			note.textContent = `${plural(files.length, 'key')}. Existing keys are never replaced, and copies have no lifetime.`;
			return files;
		},
		async (files, note, form) => {
			const [from, to] = [path, toBytes(form.to.value)].map(prefix => folder(api, prefix));
			if (to === from) return 'Enter another prefix.';
			const copied = await forAll(files, note, async ({ key }) => {
				const found = await read(api, key);
				return found && write(api, to + key.slice(from.length), found.value, null);
			});
			if (copied < files.length)
				return `${count(copied)} copied. The others already existed there, or were deleted here.`;
			return go('keys', { api, path: to });
		}
	);
}
