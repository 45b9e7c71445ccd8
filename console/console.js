// The page: selects the view, and updates it with the node's status sample every second.

import {PAGE_NODE_URL, request, session} from './api.js'
import {clusterView} from './cluster.js'
import {heading, withInlineCode} from './components.js'
import {h, setAttributes, setChildren} from './dom.js'
import {watch} from './feed.js'
import {field, form, input} from './form.js'
import {showHealth, unreachable} from './health.js'
import {loadView} from './load.js'
import {revocationsView} from './revocations.js'
import {Series} from './series.js'
import {streamsView} from './streams.js'
import {topicView} from './topic.js'
import {topicsView} from './topics.js'
import {userView} from './user.js'

const AUTH_RETRY_MS = 2_000

/** @typedef {{title: string, content: Node[], update?: (sample: object, series: Series) => void, close?: () => void}} View */

/** `state` is the health badge; `source` names the node that the page reads from. */
const [main, state, source, notice, signOut] = ['main', 'state', 'source', 'notice', 'sign-out'].map((id) => document.getElementById(id))
/** Views by the first part of the address's hash. */
const VIEWS = new Map([['topics', topicsView], ['streams', streamsView], ['users', userView], ['load', loadView]])
/** Views below those, by the rest of the hash. */
const SUBVIEWS = new Map([['topics', (name) => () => topicView(name)], ['streams', (name) => name === 'revocations' && revocationsView]])
const series = new Series()
let sample
/** @type {View} */
let view
/** @type {{since: number, reason?: string} | undefined} Set while no node can be reached. */
let outage
/** @type {Error | undefined} Set while the node requires another token. */
let authError

function route() {
  const [, first, ...rest] = location.hash.split('?')[0].split('/')
  const page = VIEWS.has(first) ? first : ''
  const name = decoded(rest.join('/'))
  const subview = name && SUBVIEWS.get(page)?.(name)
  view?.close?.()
  for (const dialog of document.querySelectorAll('dialog')) dialog.close()
  view = authError ? signInView() : (subview || VIEWS.get(page) || clusterView)()
  for (const link of document.querySelectorAll('.top nav a')) {
    setAttributes(link, {'aria-current': link.hash === `#/${page}` && (subview ? 'true' : 'page')})
  }
  setAttributes(document.body, {'data-view': page || 'cluster'})
  main.replaceChildren(...view.content)
  draw()
}

function decoded(text) {
  try {
    return decodeURIComponent(text)
  } catch {
    return text
  }
}

function draw() {
  const cluster = sample?.cluster
  if (outage) showHealth(unreachable(cluster?.nodes ?? [], outage.since, outage.reason), view.title, Date.now())
  else showHealth(cluster?.health, view.title, sample?.now)
  const node = !outage && cluster?.node
  setAttributes(main, {class: outage && 'stale'})
  setAttributes(signOut, {hidden: !session.token})
  setChildren(source, node && `Node ${node}`)
  setAttributes(notice, {hidden: !node || session.url === PAGE_NODE_URL})
  setChildren(notice, !notice.hidden && `Lost the connection to the node that served this page. Now connected to node ${node}.`)
  // Link to the manual on a reachable node.
  setAttributes(document.querySelector('.top nav a:last-child'), {href: `${session.url}/docs`})
  if (sample) view.update(sample, series)
}

function run() {
  authError = undefined
  setChildren(state, 'Connecting…')
  route()
  watch({
    onSample(newest, isFirst) {
      sample = newest
      outage = undefined
      series.add(sample, isFirst)
      draw()
    },
    onUnreachable(reason) {
      outage = {since: outage?.since ?? Date.now(), reason}
      draw()
    },
    onUnauthorized(error) {
      authError = error
      sample = outage = undefined
      setChildren(state, 'Token required')
      route()
      main.querySelector('input').focus()
      if (error.isAuthServiceDown) waitForAuthService(error)
    },
  })
}

/** Continues once session cookies can be checked again, unless a token was entered. @param {Error} error */
async function waitForAuthService(error) {
  while (authError === error) {
    await new Promise((resolve) => setTimeout(resolve, AUTH_RETRY_MS))
    const isBack = await request('GET', '/cluster').then(() => true, () => false)
    if (isBack && authError === error) run()
  }
}

/** @returns {View} */
function signInView() {
  const token = input({type: 'password', required: true})
  const content = [
    heading('Sign in'),
    h('p', {class: 'summary'}, ...withInlineCode("This node requires a token with the `admin` permission. To read topics too, create the token with `repl token create --admin --subscribe '**' --secret-file …`. Add `--publish` and `--manage` to also publish to topics and change them.")),
    h('p', {class: 'feedback critical', role: 'alert'}, ...withInlineCode(session.token || authError.isAuthServiceDown ? authError.message : '')),
    field('Token', token, 'The token stays in this tab, and is only sent to this node.'),
  ]
  const signIn = () => {
    // Anything else can't be sent in a header, which would look like an outage.
    if (!/^[!-~]+$/.test(token.value.trim())) throw new Error('This is not a token. Copy the whole token, without any other text.')
    session.token = token.value.trim()
    run()
  }
  return {title: 'Sign in', content: [h('div', {class: 'panel narrow'}, form(content, [h('button', {class: 'primary'}, 'Sign in')], signIn))]}
}

// Following the link would change the hash, and so the view.
document.querySelector('.skip').addEventListener('click', (event) => {
  event.preventDefault()
  main.focus()
})
signOut.addEventListener('click', () => session.signOut())
addEventListener('hashchange', () => {
  route()
  main.querySelector('h1').focus({preventScroll: true})
  scrollTo(0, 0)
})
run()
