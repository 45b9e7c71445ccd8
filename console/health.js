// The health of the cluster, above every view and in the browser's tab. The nodes judge it; this only shows it.

import {HOME, session} from './api.js'
import {Rows, h, set, svg, write} from './dom.js'
import {age} from './format.js'
import {prose} from './parts.js'

/**
 * @typedef {'ok' | 'warning' | 'critical'} Status
 * @typedef {{code: string, node?: number, text: string, advice: string, cause?: string, since?: number, help?: string,
 *   links?: [string, string][]}} Finding
 * @typedef {{status: Status, writable?: boolean, summary: string, findings: Finding[]}} Health
 */

/** The title has a mark of its own, since no icon can be loaded while the page's node is down. */
export const STATUSES = {
  ok: {word: 'Healthy', icon: 'icon', path: 'm7 12.5 3.5 3.5L17 9'},
  warning: {word: 'Warning', icon: 'warning', mark: '🟠', path: 'M12 7v6m0 4v.01'},
  critical: {word: 'Critical', icon: 'critical', mark: '🔴', path: 'm8 8 8 8m0-8-8 8'},
}

const [banner, state, icon] = ['#health', '#state', '[rel=icon]'].map((selector) => document.querySelector(selector))
const [mark, summary, list] = [h('span'), h('p', {role: 'alert'}), h('ul')]
const findings = new Rows(list, () => ({element: h('li')}), ({element}, finding) => write(element, ...explained(finding)))
banner.append(h('div', {class: 'verdict'}, mark, summary), list)

/** A status as a shape, so as not to rely on colour. @param {Status} status */
export function sign(status) {
  const {word, path} = STATUSES[status]
  return svg('svg', {class: `sign ${status}`, viewBox: '0 0 24 24', role: 'img', 'aria-label': word}, svg('path', {d: path}))
}

/** @param {Health | undefined} health @param {string} title Of the view. @param {number} now By the clock of `since`. */
export function showHealth(health, title, now) {
  const look = STATUSES[health?.status ?? 'ok']
  const href = `${HOME}/console/${look.icon}.svg`
  if (icon.href !== href) icon.href = href
  document.title = `${look.mark ? `${look.mark} ${health.writable ? health.findings[0].text : health.summary}` : title} · repl`
  set(banner, {hidden: !health, class: health?.status})
  set(state, {class: `badge ${health?.status ?? ''}`})
  if (!health) return
  write(state, look.word)
  write(mark, sign(health.status))
  write(summary, health.summary)
  findings.show(health.findings.map((finding, n) => ({...finding, now, n})), ({n}) => n)
}

/**
 * The one judgement that no node can make. It links to the consoles of the other nodes: the page may not be allowed to
 * reach them, but its user is.
 *
 * @param {{id: number, clientUrl: string}[]} nodes @param {number} since @param {string} [cause]
 * @returns {Health}
 */
export function unreachable(nodes, since, cause) {
  const others = nodes.filter(({clientUrl}) => clientUrl !== HOME)
  return {
    status: 'critical',
    summary: session.token && others.length > 0 ? "This page's node can't be reached." : 'No node can be reached.',
    findings: [{
      code: 'unreachable',
      text: 'The figures below are out of date.',
      advice: 'Check the nodes and your network. This page reconnects by itself.',
      links: others.map(({id, clientUrl}) => [`Console of node ${id}`, `${clientUrl}/console`]),
      since,
      cause,
    }],
  }
}

function explained({text, advice, cause, since, now, help, links = help ? [['Read more', `${session.url}/docs/${help}`]] : []}) {
  return [
    h('strong', {}, ...prose(text)),
    h('span', {}, since && `for ${age((now - since) / 1000)}`),
    h('p', {}, ...prose(advice), ...links.flatMap(([name, href]) => [' ', h('a', {href}, name)])),
    cause && h('p', {}, h('code', {}, cause)),
  ]
}
