// The views of all stacks, and of one.

import { rollbackButton, stackButtons } from './actions.js';
import { get, optional, url } from './api.js';
import { usageCells, usageTiles } from './charts.js';
import { h } from './dom.js';
import { plural } from './format.js';
import { graph, readDependencies } from './graph.js';
import { problemNotices, routesCard, snapshotsCard } from './lists.js';
import { Log } from './logs.js';
import { badge, card, empty, loading, portLink, serviceAddress, siteLink, squares, stackLink, table, tile, time } from './parts.js';
import { state } from './state.js';
import { byTrouble, isTrouble } from './status.js';

const servicesOf = name => state.services.filter(service => service.stack === name);

const problemsOf = name => state.problems.filter(problem => problem.stack === name);

function serviceRow(service) {
  const { job, tasks } = service;
  const count = service.one_shot && service.summary.text === 'completed' ? h('span.count.dim', 'done') : h('span.count', `${service.ready}/${service.desired}`);
  return [
    service.id,
    h('a', { href: serviceAddress(service), title: service.image }, service.name),
    job ? h('span.dim', 'job', job.schedule?.next && [', next ', time(job.schedule.next)])
      : [count, squares(tasks)],
    badge(service.summary), ...usageCells(service.id), [service.routes.map(siteLink), service.ports.map(portLink)],
  ];
}

/** A stack with the services that match the filter, and the summary of the worst. */
function filtered(stack) {
  const matches = ({ name, image, summary }) => state.matches(`${stack.name}/${name} ${image} ${summary.text}`);
  const services = servicesOf(stack.name).filter(matches).sort(byTrouble);
  return { ...stack, services, summary: problemsOf(stack.name).length ? { tone: 'bad' } : services[0]?.summary ?? { tone: 'idle' } };
}

function backupAge({ repo, name, age_seconds, verified_at }) {
  const noun = repo ? 'backup' : 'snapshot';
  return [name ? [`, ${noun} `, time(Date.now() - age_seconds * 1000)] : `, no ${noun} yet`, verified_at && [', verified ', time(verified_at)]];
}

const stackCard = (stack, buttons) => h('section.card.stack', { key: stack.name },
  h('h2', stackLink(stack.name), h('small.dim', stack.removing ? 'being removed' : plural(stack.services.length, 'service'),
    stack.copy && ', a copy', stack.expires_at && [', expires ', time(stack.expires_at)],
    stack.backup && backupAge(stack.backup)), buttons && h('div.buttons', buttons)),
  problemNotices(problemsOf(stack.name)),
  table('services', ['Service', 'Ready', 'State', 'Processor', 'Memory', 'Address'], stack.services.map(serviceRow), 'No services.'));

export const stacksView = {
  draw() {
    const stacks = state.stacks.map(filtered).filter(stack => stack.services.length || !state.filter).sort(byTrouble);
    const troubled = state.services.filter(isTrouble).length;
    const running = state.tasks.filter(({ status }) => status.state === 'running' && !status.sleeping).length;
    return [
      h('div.tiles',
        tile('Services', state.services.length, badge(troubled ? { tone: 'bad', text: `${troubled} in trouble` } : { tone: 'good', text: 'no trouble' })),
        tile('Containers', running, `running in ${plural(state.stacks.length, 'stack')}`),
        usageTiles('all')),
      problemNotices(problemsOf('')),
      stacks.length ? stacks.map(stack => stackCard(stack)) : card('', empty('No stacks. orch up -d starts one, and it appears here.')),
    ];
  },
};

const RESULT_TONES = { deploying: 'busy', ready: 'good', failed: 'bad', superseded: 'idle' };

// Managers of an older version have none. No release has the code of a working copy, so its releases say nothing.
const readReleases = stack => get(url`/v1/stacks/${stack}/releases`).then(({ releases, working_copies = [] }) => working_copies.length > 0 ? [] : releases, () => []);

const releasesCard = (stack, releases) => card('Releases', table('releases', ['Release', 'When', 'By', 'Result', 'Source', 'Changes', 'Action'],
  releases.map(({ number, created_at, initiator, result, error, source, origin, returns_to, changes, consequences = [] }, place) => [
    number, String(number), time(created_at), initiator, badge({ tone: RESULT_TONES[result], text: result }), source ?? '',
    [[...returns_to ? [`${origin} to ${returns_to}`] : [], ...changes, ...consequences.map(({ message }) => message)].join('; '), error && h('div.failure', error)],
    place > 0 && result === 'ready' && rollbackButton(stack, number),
  ]), 'No releases.'));

export const stackView = (name, log = new Log()) => ({
  log, query: url`?stack=${name}`,
  read: () => Promise.all([readDependencies(servicesOf(name)), optional(url`/v1/snapshots?stack=${name}`, []), readReleases(name)]),
  draw([dependencies, snapshots, releases] = []) {
    const stack = state.stacks.find(stack => stack.name === name);
    if (!stack) return card('', h('p.empty', `There is no stack ${name}.`));
    const [services, routes] = [servicesOf(name), state.routes.filter(route => route.stack === name)];
    return [
      stackCard(filtered(stack), stackButtons(name, services.flatMap(service => service.job ? [] : service.tasks))),
      services.length > 0 && card('Dependencies', graph(services, dependencies)),
      routes.length > 0 && routesCard(routes),
      h('section.card.tabs', h('h2', 'Log'), log.draw()),
      releases ? releases.length > 0 && releasesCard(name, releases) : card('Releases', loading()),
      snapshots?.length > 0 && snapshotsCard(snapshots),
    ];
  },
});
