// Shows the difference between two values. The member compares them, because it can decode Kubernetes objects.

import { compare } from './api.js';
import { button, el, put, visible } from './dom.js';

/** More is shown on request, because browsers need seconds for a megabyte of text. */
const SHOWN_CHARACTERS = 64 * 1024;
const TAGS = { '+': 'ins', '-': 'del', '@': 'span.note', '\\': 'span.note' };

/** The hunks of a unified diff. */
export function unified(text) {
	if (!text) return el('p', 'Both are the same.');

	const box = el('pre.diff', { tabindex: 0 });
	const show = part => {
		box.replaceChildren();
		// Consecutive lines of one kind share an element.
		for (const [run, sign] of part.matchAll(/([^])[^\n]*\n?(?:\1[^\n]*\n?)*/g))
			box.append(el(TAGS[sign] ?? 'span', visible(run)));
		if (part !== text) box.append(button('Show all differences', () => show(text)));
	};
	show(text.slice(0, SHOWN_CHARACTERS));
	return box;
}

export const secretNote = reveal =>
	el('p.actions', el('span.note', 'The data of this Secret is hidden.'), button('Show the Secret', reveal));

/** The diff that `load` returns, or its error. The argument of `load` tells whether to show the data of Secrets. */
export async function loadDiff(load) {
	const box = el('div');
	const show = async secrets => {
		try {
			const found = await load(secrets);
			const note = found.secretsHidden && secretNote(() => show(true));
			const all = button('Show managedFields', () => put(box, unified(found.diff), note), { class: 'quiet' });
			put(box, unified(found.shortDiff ?? found.diff), found.shortDiff && all, note);
		} catch (error) {
			put(box, el('p.problem', `Cannot compare the values: ${error.message}`));
		}
	};
	await show(false);
	return box;
}

/** Two values of a key as byte strings. `before` is null if the key doesn't exist. */
export const diff = (api, key, before, after) => loadDiff(secrets => compare({ api, key, secrets }, before, after));
