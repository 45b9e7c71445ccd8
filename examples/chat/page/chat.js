import {listTopics, publishAll} from '/client/index.js'
import {createSharedClient} from '/client/shared/index.js'
import {Conversations} from './conversations.js'
import {byId, callApi, element, updateList} from './dom.js'
import {showInfo} from './info.js'

/** Messages of each room to load. */
const HISTORY = 50

/** How often the page reports that the user is typing. */
const TYPING_EVERY_MS = 2_000

/** How long a message is retried before its author is told. */
const RETRY = {patienceMs: 30_000}

const ROOM = 'room:'

/** Runs the chat, over one stream that all tabs of this user share. */
export async function startChat(me, brokers) {
  const token = async () => (await callApi('GET', '/token')).token
  const client = createSharedClient({url: brokers, name: `chat of ${me}`, token})
  const conversations = new Conversations((changed) => render(changed))
  const rooms = new Set()
  const online = new Map()
  let people = []
  let current
  /** Membership of the current room, and its members. */
  let presence
  let typingSentAt = 0

  client.onState(renderConnection)
  client.subscribe({match: `${ROOM}*`}, (message) => receive(message.topic, message), {
    from: {last: HISTORY},
    onGap: (gap) => addMissedNotice(`${ROOM}lobby`, gap),
  })
  client.subscribe(
    `inbox:${me}`,
    (message) => receive(`@${senderOf(message) === me ? message.value?.to : senderOf(message)}`, message),
    {from: 'earliest'},
  )
  client.subscribe({match: 'typing:*'}, (message) => {
    const from = senderOf(message)
    // A page that reconnects also receives older notices.
    const ageMs = client.now() - Date.parse(message.createdAt)
    if (from && from !== me) conversations.markTyping(ROOM + message.topic.slice('typing:'.length), from, ageMs)
  }, {ignoreGaps: true})

  function receive(conversation, message) {
    const {id, value, createdAt: at} = message
    const [from, text] = [senderOf(message), value?.text]
    // A user can publish any value.
    if (!from || typeof text !== 'string') return
    // The user or room may be newer than this page.
    if (conversation.startsWith('@')) addPeople([conversation.slice(1)])
    else rooms.add(conversation)
    const isNew = from !== me && (conversation !== current || document.hidden) && Date.now() - Date.parse(at) < 10_000
    conversations.add(conversation, {id, from, text, at}, isNew)
  }

  /** A private message goes to both inboxes or to neither, so that both users have it after a reload. */
  function send(conversation, text) {
    if (conversation.startsWith(ROOM)) return client.publish(conversation, {text}, RETRY)
    const to = conversation.slice(1)
    const copies = [...new Set([to, me])].map((user) => ({topic: `inbox:${user}`, value: {to, text}}))
    return publishAll(client, copies, RETRY)
  }

  function addMissedNotice(conversation, {reason, requested}) {
    conversations.add(conversation, {id: `gap ${requested}`, missedNotice: `Some messages are missing here (${reason}).`})
  }

  /** Adds new users to the list, and watches their status. */
  function addPeople(users) {
    const added = users.filter((user) => user !== me && !people.includes(user))
    if (added.length === 0) return
    people = [...people, ...added].sort()
    renderPeople()
    client.status(added, ({user, online: isOnline}) => {
      online.set(user, isOnline)
      renderPeople()
    })
  }

  /** Opens a conversation. Subscribing to a room by name makes the user a member until another is opened. */
  function open(conversation) {
    current = conversation
    presence?.close()
    presence = undefined
    if (conversation.startsWith(ROOM)) {
      rooms.add(conversation)
      const membership = client.subscribe(conversation, () => {})
      const members = client.presence(conversation, {onChange: renderMembers})
      presence = {
        close() {
          membership.unsubscribe()
          members.unsubscribe()
        },
      }
    }
    history.replaceState(null, '', `#${encodeURIComponent(conversation)}`)
    byId('sidebar').classList.remove('is-open')
    byId('menu').setAttribute('aria-expanded', 'false')
    byId('title').textContent = titleOf(conversation)
    byId('roster').hidden = !conversation.startsWith(ROOM)
    byId('lines').replaceChildren()
    render(conversation)
    byId('say').focus()
  }

  function render(changed) {
    renderSidebar()
    if (changed !== current) return
    conversations.markRead(current)
    renderLines()
    const typing = conversations.typing(current)
    byId('typing').textContent = typing.length ? `${typing.join(', ')} ${typing.length > 1 ? 'are' : 'is'} typing…` : ''
  }

  function renderLines() {
    const list = byId('lines')
    const isAtEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 80
    const shown = new Set([...list.children].map((line) => line.dataset.id))
    for (const line of conversations.lines(current)) if (!shown.has(line.id)) list.append(renderLine(line))
    if (isAtEnd) list.scrollTop = list.scrollHeight
  }

  function renderLine({id, from, text, at, missedNotice}) {
    if (missedNotice) return element('li', {className: 'is-gap', textContent: missedNotice, attributes: {'data-id': id}})
    const time = new Date(at).toLocaleTimeString([], {hour: '2-digit', minute: '2-digit'})
    const by = element('span', {className: 'by', textContent: `${from === me ? 'You' : from} · ${time}`})
    const className = from === me ? 'is-own' : ''
    return element(
      'li',
      {className, attributes: {'data-id': id}},
      by,
      element('span', {className: 'text', textContent: text}),
    )
  }

  function renderSidebar() {
    const shown = [...rooms].sort().map((room) => entry(room, titleOf(room)))
    updateList(byId('rooms'), shown)
    renderPeople()
  }

  function renderPeople() {
    const shown = people.map((user) => {
      const isOnline = online.get(user)
      const state = isOnline ? 'online' : 'away'
      const dot = element('span', {
        className: isOnline ? 'dot is-online' : 'dot',
        title: state,
        attributes: {role: 'img', 'aria-label': state},
      })
      return entry(`@${user}`, user, dot)
    })
    updateList(byId('people'), shown)
  }

  function entry(conversation, title, ...marks) {
    const unread = conversation === current ? 0 : conversations.unread(conversation)
    const count = unread ? [element('span', {className: 'count', textContent: unread, title: 'unread'})] : []
    const attributes = {'aria-current': String(conversation === current), 'data-conversation': conversation}
    const button = element('button', {attributes}, ...marks, title, ...count)
    button.addEventListener('click', () => open(conversation))
    return element('li', {}, button)
  }

  function renderMembers(members) {
    const ids = [...members.keys()].sort()
    addPeople(ids)
    const shown = ids.map((id) => element('li', {textContent: id}))
    updateList(byId('members'), shown)
  }

  function renderConnection(state) {
    const texts = {
      live: `connected to ${state.url}`,
      'catching-up': `connected to ${state.url}, catching up`,
      offline: 'offline, reconnecting',
      denied: 'not allowed; sign in again',
    }
    byId('connection').textContent = texts[state.kind] ?? 'connecting'
    byId('connection').dataset.state = state.kind
  }

  byId('say-form').addEventListener('submit', async (event) => {
    event.preventDefault()
    const input = byId('say')
    const text = input.value.trim()
    if (!text) return
    input.value = ''
    typingSentAt = 0
    try {
      await send(current, text)
    } catch (error) {
      input.value ||= text
      input.setCustomValidity(error.message)
      input.reportValidity()
      input.addEventListener('input', () => input.setCustomValidity(''), {once: true})
    }
  })

  byId('say').addEventListener('input', () => {
    if (!current.startsWith(ROOM) || Date.now() - typingSentAt < TYPING_EVERY_MS) return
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
      open(ROOM + room)
    } catch (error) {
      input.setCustomValidity(error.message)
      input.reportValidity()
      input.addEventListener('input', () => input.setCustomValidity(''), {once: true})
    }
  })

  byId('menu').addEventListener('click', () => {
    const isOpen = byId('sidebar').classList.toggle('is-open')
    byId('menu').setAttribute('aria-expanded', String(isOpen))
  })

  byId('show-info').addEventListener('click', () => showInfo(client))

  // Set up completely before the first `await`, so that everything visible already works.
  open(location.hash ? decodeURIComponent(location.hash.slice(1)) : `${ROOM}lobby`)
  for await (const {name} of listTopics(client, {prefix: ROOM, patienceMs: Infinity})) rooms.add(name)
  renderSidebar()
  addPeople((await callApi('GET', '/people')).people)
}

/** The broker sets this header to the user of the publisher's token, so nobody can write in another's name. */
function senderOf({headers}) {
  return headers['repl.sender']
}

function titleOf(conversation) {
  return conversation.startsWith(ROOM) ? conversation.slice(ROOM.length) : conversation.slice(1)
}
