import {history as readHistory, listTopics, publishAll} from '/client/index.js'
import {createSharedClient} from '/client/shared/index.js'
import {Conversations} from './conversations.js'
import {byId, callApi, element, showNotice, updateList} from './dom.js'
import {showInfo} from './info.js'
import {renderLine, renderPending} from './lines.js'
import {Outbox} from './outbox.js'

/** Messages of a room to load at a time. */
const HISTORY = 50

/** How often the page reports that the user is typing. */
const TYPING_EVERY_MS = 2_000

/** How long a message is retried before it is marked as not sent. */
const RETRY = {patienceMs: 30_000}

const ROOM = 'room:'
const LOBBY = `${ROOM}lobby`

/** Runs the chat, over one stream that all tabs of this user share. */
export function startChat(me, brokers) {
  const client = createSharedClient({url: brokers, name: `chat of ${me}`, token: () => fetchToken(me)})
  const conversations = new Conversations(me, scheduleRender)
  const outbox = new Outbox(me, publish, scheduleRender)
  const rooms = new Set([LOBBY])
  /** Whether each of the other users is online, or `undefined` until the broker says. */
  const people = new Map()
  const drafts = new Map()
  let current
  /** Ends the membership of the current room. */
  let visit
  let frame
  let typingSentAt = 0

  const onError = ({message}) => showNotice(`Messages no longer arrive (${message}). Reload the page.`)
  client.onState(renderConnection)
  client.subscribe({match: `${ROOM}*`}, (message) => receive(message.topic, message), {
    from: {last: HISTORY},
    onGap: addGapNotices,
    onError,
  })
  client.subscribe(
    `inbox:${me}`,
    (message) => receive(`@${senderOf(message) === me ? message.value?.to : senderOf(message)}`, message),
    {from: 'earliest', onError},
  )
  client.subscribe({match: 'typing:*'}, (message) => {
    const from = senderOf(message)
    // A page that reconnects also receives older notices.
    const ageMs = client.now() - Date.parse(message.createdAt)
    if (from && from !== me) conversations.markTyping(ROOM + message.topic.slice('typing:'.length), from, ageMs)
  }, {ignoreGaps: true})

  function receive(conversation, message) {
    // The user or room may be newer than this page.
    if (isRoom(conversation)) rooms.add(conversation)
    else if (senderOf(message)) addPeople([senderOf(message)])
    // Also if the publish has failed: only its acknowledgement may have been lost.
    if (senderOf(message) === me) outbox.remove(message.value?.id)
    conversations.add(conversation, lineOf(message))

    const isReadingOlder = conversation === current && byId('scroller').scrollTop < 0
    if (isRoom(conversation) && !isReadingOlder) conversations.trim(conversation)
  }

  /** The id is the idempotency key, so a message that is sent again is stored once. */
  function publish({id, conversation, text}) {
    if (isRoom(conversation)) return client.publish(conversation, {id, text}, {...RETRY, key: id})
    // A private message goes to both inboxes or to neither, so that both users have it after a reload.
    const to = titleOf(conversation)
    return publishAll(client, [to, me].map((user) => ({topic: `inbox:${user}`, value: {id, to, text}, key: id})), RETRY)
  }

  function addGapNotices({reason, requested, topics}) {
    const notice = {id: `gap ${requested}`, text: `Some messages are missing here (${reason}).`}
    for (const room of topics.length > 0 ? topics : rooms) conversations.add(room, notice)
  }

  async function loadOlder(room) {
    const oldest = conversations.oldest(room)
    const lines = []
    for await (const message of readHistory(client, room, {before: oldest.cursor, reverse: true, pageSize: HISTORY})) {
      if (lines.unshift(lineOf(message)) === HISTORY) break
    }
    // A second click has loaded them, or the room was trimmed.
    if (conversations.oldest(room) !== oldest) return
    // Anything older has expired.
    if (lines.length < HISTORY) (lines[0] ?? oldest).isFirst = true
    conversations.prepend(room, lines)
  }

  async function loadRooms() {
    for await (const {name} of listTopics(client, {prefix: ROOM, patienceMs: Infinity})) rooms.add(name)
    scheduleRender()
  }

  async function loadPeople() {
    addPeople((await callApi('GET', '/people')).people)
  }

  /** Adds new users to the list, and watches their status. */
  function addPeople(users) {
    const added = users.filter((user) => user !== me && !people.has(user))
    if (added.length === 0) return
    for (const user of added) people.set(user, undefined)
    scheduleRender()
    client.status(added, ({user, online}) => {
      people.set(user, online)
      scheduleRender()
    })
  }

  /** Loads the rooms and people, and opens the conversation in the address as soon as it is known to exist. */
  async function openAddress() {
    const {hash} = location
    // Unlike `decodeURIComponent`, this accepts a stray `%`.
    const wanted = new URLSearchParams(`to=${hash.slice(1)}`).get('to') || LOBBY
    const exists = () => rooms.has(wanted) || (wanted.startsWith('@') && people.has(titleOf(wanted)))
    const [roomsLoaded, peopleLoaded] = [loadRooms(), loadPeople()].map((loading) => loading.catch(showError))
    if (!exists()) await (isRoom(wanted) ? roomsLoaded : peopleLoaded)

    // The user has opened another conversation meanwhile.
    if (location.hash !== hash) return
    if (exists()) return open(wanted)
    open(LOBBY)
    showNotice(`“${wanted}” was not found, so this is the lobby.`)
  }

  /** Opens a conversation. Subscribing to a room by name makes the user a member until another is opened. */
  function open(conversation) {
    drafts.set(current, byId('say').value)
    byId('say').value = drafts.get(conversation) ?? ''
    current = conversation

    visit?.abort()
    visit = new AbortController()
    if (isRoom(conversation)) {
      client.subscribe(conversation, () => {}, {signal: visit.signal})
      client.presence(conversation, {onChange: renderMembers, signal: visit.signal})
    }

    history.replaceState(null, '', `#${encodeURIComponent(conversation)}`)
    showNotice('')
    byId('sidebar').classList.remove('is-open')
    byId('menu').setAttribute('aria-expanded', 'false')
    byId('title').textContent = titleOf(conversation)
    byId('roster').hidden = !isRoom(conversation)
    byId('members').replaceChildren()
    byId('say-form').hidden = false
    render()
    scrollToNewest()
    byId('say').focus()
  }

  /** Renders once for many changes. A hidden tab gets no frames, so it marks nothing as read. */
  function scheduleRender() {
    cancelAnimationFrame(frame)
    frame = requestAnimationFrame(render)
  }

  function render() {
    if (!document.hidden) conversations.markRead(current)
    updateList(byId('rooms'), [...rooms].sort().map((room) => entry(room)))
    updateList(byId('people'), [...people.keys()].sort().map((user) => entry(`@${user}`, dot(people.get(user)))))
    if (!current) return

    const oldest = conversations.oldest(current)
    byId('older').hidden = !isRoom(current) || !oldest?.cursor || oldest.isFirst
    updateList(byId('lines'), [
      ...conversations.lines(current).map((line) => renderLine(line, me)),
      ...outbox.messages(current).map((message) => renderPending(message, outbox)),
    ])
    const typing = conversations.typing(current)
    byId('typing').textContent = typing.length ? `${typing.join(', ')} ${typing.length > 1 ? 'are' : 'is'} typing…` : ''
  }

  function entry(conversation, ...marks) {
    const attributes = {'aria-current': String(conversation === current), 'data-conversation': conversation}
    const button = element('button', {attributes, onclick: () => open(conversation)}, ...marks, titleOf(conversation))
    const unread = conversations.unread(conversation)
    if (unread > 0) button.append(element('span', {className: 'count', textContent: unread, title: 'unread'}))
    const hasFailed = outbox.messages(conversation).some(({state}) => state === 'failed')
    if (hasFailed) button.append(element('span', {className: 'count is-failed', textContent: '!', title: 'not sent'}))
    return element('li', {}, button)
  }

  function renderMembers(members) {
    const ids = [...members.keys()].sort()
    addPeople(ids)
    const shown = ids.map((id) => element('li', {textContent: id}))
    updateList(byId('members'), shown)
  }

  byId('say-form').addEventListener('submit', (event) => {
    event.preventDefault()
    const text = byId('say').value.trim()
    if (!text) return
    outbox.add(current, text)
    byId('say').value = ''
    typingSentAt = 0
    scrollToNewest()
  })

  byId('say').addEventListener('input', () => {
    if (!isRoom(current) || Date.now() - typingSentAt < TYPING_EVERY_MS) return
    typingSentAt = Date.now()
    client.publish(`typing:${titleOf(current)}`, null, {latest: true}).catch(() => {})
  })

  byId('make-room').addEventListener('submit', async (event) => {
    event.preventDefault()
    const input = event.target.elements.room
    const room = input.value.trim()
    try {
      await callApi('POST', '/rooms', {room})
      input.value = ''
      rooms.add(ROOM + room)
      open(ROOM + room)
    } catch (error) {
      showError(error)
    }
  })

  byId('menu').addEventListener('click', () => {
    const isOpen = byId('sidebar').classList.toggle('is-open')
    byId('menu').setAttribute('aria-expanded', String(isOpen))
  })

  byId('older').addEventListener('click', () => loadOlder(current).catch(showError))
  byId('skip').addEventListener('click', () => byId('say').focus())
  byId('show-info').addEventListener('click', () => showInfo(client))
  addEventListener('hashchange', openAddress)
  openAddress()
}

/** Reloads the page instead if its session has ended, or has become another user's. */
async function fetchToken(me) {
  try {
    return (await callApi('GET', `/token?${new URLSearchParams({user: me})}`)).token
  } catch (error) {
    if (error.status === 401) location.reload()
    throw error
  }
}

function renderConnection({kind, url}) {
  const status = byId('connection')
  // Each attempt to reconnect would make the text flicker.
  if (kind === 'connecting' && status.dataset.state === 'offline') return
  const texts = {
    live: `connected to ${url}`,
    'catching-up': `connected to ${url}, catching up`,
    offline: 'offline, reconnecting',
    denied: 'not allowed; sign in again',
  }
  status.textContent = texts[kind] ?? 'connecting'
  status.dataset.state = kind
}

function dot(isOnline) {
  const state = isOnline === undefined ? 'unknown' : isOnline ? 'online' : 'away'
  return element('span', {className: `dot is-${state}`, title: state, attributes: {role: 'img', 'aria-label': state}})
}

/** The style sheet makes the scroller start at its end, where it then stays as lines are added. */
function scrollToNewest() {
  byId('scroller').scrollTop = 0
}

function showError({message}) {
  showNotice(message)
}

/** A user can publish any value, so its members may be missing. */
function lineOf(message) {
  const {id: cursor, seq, value, createdAt: at} = message
  const from = senderOf(message)
  const id = typeof value?.id === 'string' ? `${from} ${value.id}` : cursor
  return {id, cursor, from, text: from && value?.text, at, isFirst: seq === 1}
}

/** The broker sets this header to the user of the publisher's token, so nobody can write in another's name. */
function senderOf({headers}) {
  return headers['repl.sender']
}

function isRoom(conversation) {
  return conversation.startsWith(ROOM)
}

function titleOf(conversation) {
  return conversation.slice(isRoom(conversation) ? ROOM.length : 1)
}
