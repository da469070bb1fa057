// The front page: problems, nodes, activity, dead letters and events.

import { request } from './api.js';
import { drawChart } from './chart.js';
import { actionButton, byId, chatLink, deadTable, duration, element, eventList, leftoverTable, replace, sentences, setText, table, time } from './dom.js';

const EVENTS_MAX = 100;
// Changes of the membership that this page has observed, newest first.
const observed = [];
let previous = null;
let deadVersion = null;
let isLoadingDead = false;

function observe(now) {
  const note = (what) => observed.unshift({ what, at_ms: Date.now() });
  if (previous) {
    const leader = now.nodes.find((node) => node.id === now.leader);
    if (leader && now.leader !== previous.leader) note(`${leader.name} became the leader in term ${now.term}`);
    for (const node of now.nodes) {
      const was = previous.nodes.find((old) => old.id === node.id);
      if (!was) note(`${node.name} joined`);
      else if (was.state !== node.state) note(['up', 'unreachable'].includes(node.state) ? `${node.name} is ${node.state}` : `${node.name}: ${node.state}`);
    }
    for (const old of previous.nodes) if (!now.nodes.some((node) => node.id === old.id)) note(`${old.name} left`);
  }
  observed.length = Math.min(observed.length, EVENTS_MAX);
  previous = now;
}

export function showHeader(overview) {
  observe(overview);
  // The leader's number lags behind a failure, so never show more than the node table supports.
  const voters = overview.nodes.filter((node) => node.role !== 'learner');
  const working = voters.filter((node) => !['unreachable', 'disk full'].includes(node.state));
  const spare = working.length - (Math.floor(voters.length / 2) + 1);
  const tolerance = Math.max(0, Math.min(overview.failure_tolerance ?? spare, spare));
  const isServing = overview.leader && spare >= 0;
  setText('state', isServing ? `tolerates ${tolerance} more failure${tolerance === 1 ? '' : 's'}` : overview.leader ? 'no quorum' : 'no leader');
  byId('state').className = !isServing || (!tolerance && voters.length > 1) ? 'bad' : tolerance ? 'good' : 'faint';
  byId('read-only').hidden = !overview.read_only;
  document.title = `${overview.problems.length ? `(${overview.problems.length}) ` : ''}Botmesh console`;
}

function showProblems({ problems, gaps }) {
  const item = ({ text, chat }) => element('li', 'problem', text, ...(chat ? [' ', chatLink(chat)] : []));
  replace(byId('problems'), problems.length ? problems.map(item) : [element('li', '', 'No problems found.')]);
  sentences('gaps', gaps);
}

function bytes(count) {
  return count >= 2 ** 30 ? `${(count / 2 ** 30).toFixed(1)} GiB` : `${Math.floor(count / 2 ** 20)} MiB`;
}

function nodeActions(node, overview) {
  const actions = element('span', 'choices');
  if (overview.read_only) return actions;
  if (node.id === overview.leader && overview.nodes.length > 1) {
    actions.append(actionButton({
      text: 'Transfer leadership', label: `Transfer leadership from ${node.name}`,
      question: `Transfer leadership from ${node.name} to another node? Writes pause briefly.`,
      path: '/cluster/yield-leader', body: {},
    }));
  }
  if (overview.can_kill && node.state !== 'unreachable') {
    actions.append(actionButton({
      text: 'Kill', label: `Kill ${node.name}`,
      question: `Kill the process of ${node.name}? Its running handlers are interrupted, and it is restarted.`,
      path: '/console/kill', body: { node_id: node.id },
    }));
  }
  return actions;
}

function showNodes(overview) {
  const row = (node) => [
    node.name,
    node.role + (node.witness ? ', witness' : ''),
    element('span', node.state === 'up' ? 'good' : ['older version', 'drained'].includes(node.state) ? '' : 'bad', node.state),
    !node.botmesh_version ? '–' : node.version && node.version !== node.botmesh_version ? `${node.version} (botmesh ${node.botmesh_version})` : node.botmesh_version,
    node.lag == null ? '–' : `${node.lag} ${node.lag === 1 ? 'entry' : 'entries'}`,
    node.disk_free_bytes == null ? '–' : bytes(node.disk_free_bytes),
    node.address,
    nodeActions(node, overview),
  ];
  table('nodes', ['Name', 'Role', 'State', 'Version', 'Lag', 'Free disk', 'Address', ''], overview.nodes.map(row), 'This node has not joined a cluster yet');
  setText('group', `Cluster ${overview.cluster_id ?? '–'} · term ${overview.term} · viewed from ${overview.viewed_from}`);
}

export function showCharts({ activity, turns }) {
  const compact = new Intl.NumberFormat('en', { notation: 'compact' });
  drawChart(byId('messages-chart'), (ago) => activity[ago]?.messages, compact.format);
  drawChart(byId('time-chart'), (ago) => activity[ago]?.p99_ms, duration);
  setText('work', `${activity[0]?.messages ?? 0} handled in the last minute, ${turns.held} running, ${turns.waiting} waiting`);
}

// The list needs a quorum and can be long, so it is requested only when it has changed, and nothing waits for it.
async function showDead(overview) {
  if (!overview.has_bot) return setText('dead-note', 'This node runs no bot. To list all dead letters, open the console of another node.');
  const version = `${overview.dead_version} ${overview.read_only}`;
  if (isLoadingDead || deadVersion === version) return;
  isLoadingDead = true;
  try {
    const dead = await request('/bot/dead');
    deadTable('dead', dead, !overview.read_only);
    setText('dead-note', dead.next ? 'Only the oldest 1,000 messages and 1,000 replies are listed. Run `botmesh dead list` for all of them.' : '');
    deadVersion = version;
  } catch (error) {
    setText('dead-note', `This list may be out of date: ${error.message}`);
  }
  isLoadingDead = false;
}

function showConversations({ held, held_count, leftovers, leftover_count }) {
  const note = (listed, total, command) => total > listed.length ? `${listed.length} of ${total} are listed. Run \`botmesh conversation ${command}\` for all of them.` : '';
  const row = (one) => [chatLink(one.chat), one.name, time(one.since_ms), one.why];
  table('held', ['Chat', 'Conversation', 'Since', 'Difference'], held.map(row), 'No held conversations');
  setText('held-note', note(held, held_count, 'list --held'));
  leftoverTable('leftovers', leftovers);
  setText('leftovers-note', note(leftovers, leftover_count, 'leftovers'));
}

export function showOverview(overview) {
  const { nodes, sessions, leads, chats } = overview;
  const nodeOf = (session) => nodes.find((node) => node.id === session.node_id)?.name ?? session.replica;
  const holder = (incarnation) => {
    const session = sessions.find((one) => one.incarnation === incarnation);
    return session ? nodeOf(session) : '–';
  };
  showProblems(overview);
  showNodes(overview);
  showCharts(overview);
  showDead(overview);
  showConversations(overview.conversations);
  eventList('events', [...observed, ...overview.events].sort((a, b) => b.at_ms - a.at_ms).slice(0, EVENTS_MAX), true);
  table('chats', ['Chat', 'Handled by', 'Waiting'], (chats ?? []).map((one) => [chatLink(one.chat), holder(one.holder), one.waiting]),
    chats || !overview.turns.held ? 'No active chats' : 'Too many messages are waiting to rank the chats');
  const replicas = sessions.map((one) => [nodeOf(one), one.incarnation, `${Math.round(one.valid_ms / 1000)} s`]);
  replicas.sort((a, b) => a[0].localeCompare(b[0], 'en', { numeric: true }));
  table('sessions', ['Node', 'Incarnation', 'Lease left'], replicas, 'No active replicas');
  table('leads', ['Name', 'Held by', 'Fencing token'], leads.map((one) => [one.name, holder(one.holder), one.fence]), 'No leases held');
}
