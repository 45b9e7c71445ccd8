// One topic: its metrics, messages, settings, policy (defaults by name pattern) and presence members.

import {request, topicPath} from './api.js'
import {button, heading, highlightJson, panel, tabs, tile, userLink, userText} from './components.js'
import {h, setAttributes, setChildren} from './dom.js'
import {confirmed, dialog} from './form.js'
import {SIZE, TIME, bytes, count, dateTime, exactMessages, formatExact, plural, rate} from './format.js'
import {jsonField, jsonItems, stringifySettings} from './json.js'
import {messagesPanel} from './messages.js'
import {pages} from './pages.js'
import {policyPanel} from './policies.js'
import {publishPanel} from './publish.js'
import {revokeButton} from './revoke.js'
import {rates} from './series.js'
import {messageLimit, settingsFields, settingsList} from './settings.js'
import {table} from './table.js'
import {countOlder} from './tail.js'
import {createTopic} from './topics.js'

/** @typedef {import('./settings.js').Settings} Settings */
/** @typedef {Settings & {name: string, messages: number, bytes: number, firstSeq: number}} Topic */

const MEMBERS_PAGE = 50

/** @param {string} name @returns {import('./console.js').View} */
export function topicView(name) {
  const path = topicPath(name)
  let topic
  let readAt
  let isCounting = false
  let isLoading = false
  const summary = h('p', {class: 'summary'})
  const feedback = h('p', {class: 'feedback critical', role: 'status'})
  const tiles = ['Messages / s', 'Retained', 'Size', 'Streams'].map((label) => tile(label))
  const [rateTile, retainedTile, sizeTile, streamsTile] = tiles
  const stats = h('dl', {class: 'tiles'}, ...tiles.map(({element}) => element))
  const publish = publishPanel(name, () => topic?.retention.maxMessages > 0)
  const messages = messagesPanel(name, publish.fill)
  const [policy, members, currentSettings] = [policyPanel(name), membersPanel(path), h('div')]
  const create = button('Create…', () => createTopic(name), {class: 'primary', hidden: true})
  const remove = button('Delete…', () => deleteTopic(topic), {hidden: true})
  const edit = button('Edit settings…', () => editTopic(topic, show), {hidden: true})
  const settings = h('div', {class: 'halves'}, panel('Settings', edit, currentSettings), policy.element)

  /** @param {Topic} [newest] @param {string} [absence] Why there is no topic, if that is known. */
  function show(newest, absence = '') {
    topic = newest
    for (const element of [stats, remove, edit]) setAttributes(element, {hidden: !topic})
    setAttributes(create, {hidden: !absence})
    setChildren(currentSettings, topic && settingsList(topic))
    // A topic has `ended` once a final message has closed it.
    setChildren(summary, topic ? `Created ${dateTime(Date.parse(topic.createdAt))}${topic.ended ? ' · has ended' : ''}` : absence)
    if (!topic) return
    retainedTile.show(count(topic.messages), `of ${messageLimit(topic.retention.maxMessages)}`)
    sizeTile.show(bytes(topic.bytes), `of ${formatExact(topic.retention.maxBytes, SIZE)}`)
  }

  function refreshSection() {
    if (!settings.hidden) policy.refresh()
    if (!members.element.hidden && readAt !== undefined) members.refresh(topic)
  }

  /**
   * One request at a time: it waits for nodes that are down.
   *
   * @param {number} node @param {number} [ownStreams] That node's count, for an operator who may not read the topic.
   */
  async function countStreams(node, ownStreams) {
    if (isCounting) return
    isCounting = true
    const all = await request('GET', `${path}/occupancy`).catch(() => undefined)
    isCounting = false
    if (all) streamsTile.show(count(all.streams), all.complete ? 'on all nodes' : 'on reachable nodes')
    else streamsTile.show(count(ownStreams), `on node ${node}`)
  }

  return {
    title: name,
    content: [
      h('a', {class: 'back', href: '#/topics'}, 'All topics'), heading(name, summary, create, remove), feedback, stats,
      ...tabs({Messages: h('div', {class: 'columns'}, messages.element, publish.element), Settings: settings, Members: members.element}, refreshSection),
    ],
    close: messages.close,
    async update({cluster, position, topics, topicCount, timeMs}) {
      let newest = topics.find((each) => each.name === name)
      const ownStreams = newest?.subscribers
      // A status sample contains only some of the topics, and may be older than this one.
      if (!newest) {
        // One request at a time: a node may wait for its leader.
        if (isLoading) return
        isLoading = true
        newest = await request('GET', path).catch((error) => (error.status === 404 ? undefined : error))
        isLoading = false
      }
      const error = newest instanceof Error && newest
      setChildren(feedback, error && error.message)
      messages.update(cluster, position, newest)

      if (newest && !error) {
        rateTile.show(rate(rates(topic ? [topic] : [], [newest], (timeMs - readAt) / 1000).get(name)), `${count(newest.nextSeq - 1)} in total`)
        countStreams(cluster.node, ownStreams)
      }
      readAt = timeMs
      // The node also answers 404 for a topic that the operator has no permission for.
      const absence = topicCount > topics.length ? 'This topic does not exist, or you may not read it.' : 'This topic does not exist.'
      if (error) show()
      else show(newest, newest ? '' : absence)
      refreshSection()
    },
  }
}

function membersPanel(path) {
  const counter = h('small')
  const members = table('Members', [
    {name: 'User', kind: 'long', cell: ({id}) => userLink(id)},
    {name: 'Joined', cell: ({since}) => dateTime(Date.parse(since))},
    {name: 'Data', kind: 'long', cell: ({data}) => (data ? h('code', {}, highlightJson(data)) : '–')},
    {name: 'Actions', kind: 'actions', cell: ({id}) => revokeButton(id)},
  ], ({id}) => id)
  const list = pages('members', MEMBERS_PAGE, () => [`${path}/presence`, {}], show, clear)

  function show(page, {text}) {
    const data = jsonItems(jsonField(text, 'members')).map((member) => jsonField(member, 'data'))
    setChildren(counter, plural(page.count, 'member'))
    members.show(page.members.map((member, n) => ({...member, data: data[n]})), 'Nobody is here. Users are members while they subscribe to this topic by name.')
  }

  function clear(reason) {
    setChildren(counter)
    members.show([], reason)
  }

  function refresh(topic) {
    if (topic?.presence) return list.refresh()
    list.hide()
    clear(topic ? 'Presence is off. Turn it on in the settings to see who is subscribed.' : "The members can't be listed without the topic.")
  }

  return {element: panel('Members', counter, members.element, list.element), refresh}
}

function editTopic(topic, onSuccess) {
  const path = topicPath(topic.name)
  const settings = settingsFields('topic', topic)
  dialog({
    title: 'Edit settings',
    text: 'The topic keeps its newest messages within all of these limits. Lowering a limit permanently deletes the messages that no longer fit.',
    fields: [settings.element],
    submitLabel: 'Save',
    async action() {
      const changes = settings.read()
      // The topic may have changed since the form was opened.
      const losses = await lossesOf(await request('GET', path), changes)
      const question = {title: 'Delete messages?', text: `${losses.join(' ')} This can't be undone.`, submitLabel: 'Delete messages'}
      if (losses.length > 0 && !(await confirmed(question))) throw new Error('Nothing was changed.')
      onSuccess(await request('PATCH', path, stringifySettings(changes)))
    },
  })
}

/**
 * A sentence for each change that deletes messages of a topic.
 *
 * @param {Topic} topic @param {Settings} changes @returns {Promise<string[]>}
 */
async function lossesOf(topic, {retention: {maxMessages, maxBytes, maxAgeSeconds}, expireAfterSeconds}) {
  if (topic.messages === 0) return []
  const all = exactMessages(topic.messages)
  const share = (number) => `${number.toLocaleString('en')} of ${all}`
  const losses = []

  if (maxMessages < topic.messages) losses.push(`“Max messages” deletes ${share(topic.messages - maxMessages)}.`)
  if (maxBytes < topic.bytes) losses.push(`“Max size” deletes the oldest of ${all}, until their ${bytes(topic.bytes)} fit into ${formatExact(maxBytes, SIZE)}.`)

  // The node rejects an age of 0.
  if (maxAgeSeconds > 0 && maxAgeSeconds < Number(topic.retention.maxAgeSeconds)) {
    const older = await countOlder(topic, maxAgeSeconds).catch(() => undefined)
    if (older === undefined) losses.push(`“Max age” deletes those of ${all} that are older than ${formatExact(maxAgeSeconds, TIME)}.`)
    if (older > 0) losses.push(`“Max age” deletes ${share(older)}.`)
  }

  if (expireAfterSeconds && expireAfterSeconds < Number(topic.expireAfterSeconds ?? Infinity)) {
    losses.push(`The topic is deleted with its ${all} once it has been idle for ${formatExact(expireAfterSeconds, TIME)}.`)
  }
  return losses
}

/** @param {Topic} topic */
function deleteTopic({name, messages}) {
  dialog({
    title: ['Delete ', userText(name), '?'],
    text: `The topic and its ${exactMessages(messages)} will be permanently deleted on all nodes. Subscribers are notified.`,
    submitLabel: 'Delete',
    isDanger: true,
    async action() {
      await request('DELETE', topicPath(name))
      location.hash = '#/topics'
    },
  })
}
