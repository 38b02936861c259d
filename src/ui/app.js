// The frame of the console: views and their URLs, the status line, login and theme.
//
// The part of the URL behind `#` has the view and its parameters, so that each view can be shared. Browsers don't send
// this part to the server.

import { logIn, logOut, lockedApis, user } from './api.js';
import { state, summary, watch } from './cluster.js';
import { dialog, el, field, fromUrl } from './dom.js';
import { events } from './events.js';
import { keys } from './keys.js';
import { leases } from './leases.js';
import { overview } from './overview.js';
import { timeline } from './timeline.js';
import { users } from './users.js';

const VIEWS = { overview, keys, timeline, events, leases, users };
const [main, status, login, theme] = ['main', 'status', 'login', 'theme'].map(id => document.getElementById(id));
const links = document.querySelectorAll('nav a');
let stop = new AbortController();

/** The view in the URL, and its parameters as byte strings. */
function route() {
	const [name, query = ''] = location.hash.slice(2).split('?');
	const pairs = [...query.matchAll(/([^&=]+)=([^&]*)/g)].map(([, key, value]) => [key, fromUrl(value)]);
	return [VIEWS[name] ? name : 'overview', Object.fromEntries(pairs)];
}

function show() {
	const [name, parameters] = route();
	stop.abort();
	document.querySelector('dialog')?.close();
	stop = new AbortController();
	for (const link of links) link.ariaCurrent = link.hash === `#/${name}` || null;
	document.title = `${name[0].toUpperCase()}${name.slice(1)} – ringd`;
	const { signal } = stop;
	const view = el('div');
	main.replaceChildren(view);
	// The next Tab key continues in the new view.
	main.focus();
	showUser();
	Promise.resolve(VIEWS[name](view, parameters, signal)).catch(error => {
		if (!signal.aborted) view.append(el('p.problem', { role: 'alert' }, error.message));
	});
}

function showStatus() {
	const { problems, text } = state.problem ? { problems: [state.problem], text: '' } : summary();
	const sentence = [...problems, text].filter(Boolean).join(' ');
	// Screen readers read each change.
	if (status.textContent === sentence) return;
	status.replaceChildren(...problems.map(problem => el('strong', problem, ' ')), text);
	status.classList.toggle('bad', problems.length > 0);
}

async function showUser() {
	document.getElementById('user').textContent = user() ?? '';
	login.textContent = user() ? 'Log out' : 'Log in';
	login.hidden = !user() && !(await lockedApis()).length;
}

login.addEventListener('click', () => {
	if (user()) {
		logOut();
		show();
		return;
	}
	dialog(
		'Log in',
		[
			field('User', { name: 'user', autocomplete: 'username', required: true }),
			field('Password', { name: 'password', type: 'password', autocomplete: 'current-password', required: true }),
			el('p.note', 'The login ends when you close this tab.')
		],
		'Log in',
		async ({ user: name, password }) => {
			const problem = await logIn(name.value, password.value);
			if (problem) return problem;
			show();
			return null;
		}
	);
});

const darkSystem = matchMedia('(prefers-color-scheme: dark)');
const isDark = () => (localStorage.getItem('ringd-theme') ?? (darkSystem.matches ? 'dark' : 'light')) === 'dark';

function showTheme() {
	document.documentElement.style.colorScheme = localStorage.getItem('ringd-theme') ?? '';
	theme.textContent = isDark() ? 'Light' : 'Dark';
}

theme.addEventListener('click', () => {
	localStorage.setItem('ringd-theme', isDark() ? 'light' : 'dark');
	showTheme();
});

darkSystem.addEventListener('change', showTheme);
// Scripts handle all forms.
addEventListener('submit', event => event.preventDefault());
addEventListener('hashchange', show);
state.listeners.add(showStatus);
showTheme();
// The first metrics decide which API the key browser shows.
const begin = () => {
	state.listeners.delete(begin);
	show();
};
state.listeners.add(begin);
watch();
