// A chat's page.

import { get } from './api.js';
import { actionButton, byId, deadTable, duration, eventList, leftoverTable, replace, sentences, setText, table, time } from './dom.js';

const HEALTHY = ['idle', 'waiting', 'handling', 'sending', 'handed_off'];
const REMINDERS_MAX = 50;
// Finding a chat's reminders scans all of them, so it is repeated only after this time for each request that it needed.
const REMINDERS_PAUSE_MS = 30000;

// Clears the page, and returns the function that updates it.
export function openChat(key, isCurrent) {
  let timer = null, reminders = [], remindersNote = 'Loading …', remindersDue = 0;

  function showTimers() {
    const rows = reminders.map((one) => [`Reminder “${one.key}”`, time(one.due_ms)]);
    if (timer) rows.unshift(['Timer of the step', time(timer)]);
    if (rows.length && remindersNote) rows.push([remindersNote, null]);
    table('timers', ['Kind', 'Due'], rows, remindersNote || 'No timers or reminders');
  }

  async function loadReminders() {
    remindersDue = Infinity;
    const found = [];
    let after = null, requests = 0;
    try {
      do {
        requests += 1;
        const page = await get('/console/reminders', { key, after });
        found.push(...page.reminders);
        after = page.next;
      } while (after && found.length < REMINDERS_MAX && isCurrent());
      [reminders, remindersNote] = [found, after ? 'Later reminders are not listed' : ''];
    } catch (error) {
      remindersNote = `Failed to load the reminders: ${error.message}`;
    }
    remindersDue = Date.now() + requests * REMINDERS_PAUSE_MS;
    if (isCurrent()) showTimers();
  }

  function showDiagnosis(text, isProblem) {
    setText('diagnosis', text);
    byId('diagnosis').className = isProblem ? 'problem' : '';
  }

  function show(chat, overview) {
    const { conversation, diagnosis } = chat;
    const withRest = (rows, total) => total > rows.length && rows.length ? [...rows, [`and ${total - rows.length} more`]] : rows;
    setText('chat-hash', chat.hash);
    showDiagnosis(diagnosis.text, !HEALTHY.includes(diagnosis.code));
    sentences('chat-gaps', chat.gaps);
    const waitsFor = chat.is_handed_off ? 'the end of the handoff' : conversation?.waits_for ?? '–';
    table('conversation', ['Name', 'Step', 'Waits for'],
      conversation ? [[conversation.name, conversation.step ?? 'not stored', waitsFor]] : [],
      chat.is_handed_off ? 'Handed off to a human' : 'No conversation');
    const { held, signals } = conversation ?? {};
    sentences('conversation-notes', [
      held && `Held since ${new Date(held.since_ms).toLocaleString()}: ${held.why}`,
      held?.answer && `Message ${held.answer} is kept as the answer.`,
      signals?.length && `Signals received: ${signals.join(', ')}`,
    ].filter(Boolean));
    leftoverTable('chat-leftovers', chat.leftovers);
    const cancel = ({ ticket }) => actionButton({
      text: 'End turn', label: `End turn ${ticket}`,
      question: 'End this turn? Its message becomes a dead letter, and calls that it has started are not undone.',
      path: '/console/cancel', body: { chat: key, ticket },
    });
    const queue = chat.queue.map((one, place) => [
      one.ticket, one.is_running ? 'running' : 'waiting', one.replica ?? '–', one.failed_attempts,
      place || overview.read_only ? null : cancel(one),
    ]);
    table('queue', ['Ticket', 'State', 'Node', 'Failures', ''], withRest(queue, chat.queue_length), 'No messages are waiting');
    const unsent = chat.unsent.map((id, place) => [id, place ? 'behind the first reply' : chat.unsent_reason ?? 'no error reported']);
    table('unsent', ['Reply', 'Reason'], withRest(unsent, chat.unsent_count), 'No replies are waiting');
    const state = (call) => call.node ? `running on ${call.node} for ${duration(call.running_ms)}` : call.state;
    table('calls', ['Name', 'State'], chat.calls.map((call) => [call.name, state(call)]), 'No recorded calls');
    timer = chat.timer_ms;
    showTimers();
    eventList('chat-events', chat.events, false);
    deadTable('chat-dead', { messages: chat.dead_letters, replies: chat.undelivered }, overview.has_bot && !overview.read_only);
    setText('chat-dead-note', chat.has_all_undelivered ? '' : 'The cluster has too many undelivered replies to check them all. Run `botmesh dead list` for the rest.');
  }

  for (const list of byId('chat-view').querySelectorAll('table, ol, ul')) replace(list, []);
  for (const id of ['chat-hash', 'chat-dead-note']) setText(id, '');
  setText('chat-key', key);
  showDiagnosis('Loading …', false);

  return async (overview) => {
    try {
      const [chat, cluster] = await Promise.all([get('/console/chat', { key }), overview]);
      if (!isCurrent()) return;
      show(chat, cluster);
      if (Date.now() >= remindersDue) loadReminders();
    } catch (error) {
      if (isCurrent()) showDiagnosis(`Failed to load this chat: ${error.message}`, true);
    }
  };
}
