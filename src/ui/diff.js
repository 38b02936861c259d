// Shows the difference between two values line by line.

import { el, size, toText, visible } from './dom.js';

/** Maximum number of shown lines. If changes span more lines, all lines between them count as changed. */
const LINES_MAX = 1000;
/** Unchanged lines around a change. */
const CONTEXT = 3;

/** The longest common subsequence of two lists, as pairs of positions. */
function common(one, other) {
	if (one.length > LINES_MAX || other.length > LINES_MAX) return [];
	const width = other.length + 1;
	const lengths = new Uint16Array((one.length + 1) * width);
	for (let i = one.length - 1; i >= 0; i -= 1) {
		for (let j = other.length - 1; j >= 0; j -= 1) {
			lengths[i * width + j] =
				one[i] === other[j]
					? lengths[(i + 1) * width + j + 1] + 1
					: Math.max(lengths[(i + 1) * width + j], lengths[i * width + j + 1]);
		}
	}
	const pairs = [];
	for (let [i, j] = [0, 0]; i < one.length && j < other.length;) {
		if (one[i] === other[j]) pairs.push([i++, j++]);
		else if (lengths[(i + 1) * width + j] >= lengths[i * width + j + 1]) i += 1;
		else j += 1;
	}
	return pairs;
}

/** Removed, added and unchanged lines, as pairs of a sign and a text. */
function compare(one, other) {
	let begin = 0;
	while (begin < Math.min(one.length, other.length) && one[begin] === other[begin]) begin += 1;
	let end = 0;
	while (end < Math.min(one.length, other.length) - begin && one.at(-1 - end) === other.at(-1 - end)) end += 1;
	const [left, right] = [one, other].map(lines => lines.slice(begin, lines.length - end));
	const result = one.slice(0, begin).map(line => [' ', line]);
	let [i, j] = [0, 0];
	for (const [x, y] of [...common(left, right), [left.length, right.length]]) {
		while (i < x) result.push(['−', left[i++]]);
		while (j < y) result.push(['+', right[j++]]);
		if (i < left.length) {
			result.push([' ', left[i++]]);
			j += 1;
		}
	}
	return [...result, ...one.slice(one.length - end).map(line => [' ', line])];
}

/** Two values as byte strings. `null` stands for a missing value. */
export function diff(before, after) {
	const [one, other] = [before, after].map(value => (value === null ? [] : toText(value)?.split('\n')));
	if (before === after) return el('p', 'Both are the same.');
	if (!one || !other) {
		const shape = value => (value === null ? 'no value' : size(value.length));
		return el('p', `This is not text: ${shape(before)} (−), ${shape(after)} (+)`);
	}
	const lines = compare(one, other);
	const isNear = at => lines.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).some(([sign]) => sign !== ' ');
	const rows = [];
	lines.forEach(([sign, line], at) => {
		if (rows.length > LINES_MAX) return;
		if (isNear(at))
			rows.push(
				el(sign === ' ' ? 'span' : sign === '+' ? 'ins' : 'del', `${sign} `, visible(line.slice(0, 4000)), '\n')
			);
		else if (at === 0 || isNear(at - 1)) rows.push(el('span.note', '  …\n'));
	});
	return el('pre.diff', { tabindex: 0 }, rows);
}
