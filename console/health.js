// The health of the cluster, above every view and in the browser's tab. The nodes compute it; this only shows it.

import {PAGE_NODE_URL, session} from './api.js'
import {withInlineCode} from './components.js'
import {Rows, h, setAttributes, setChildren, svg} from './dom.js'
import {age, escapeControls} from './format.js'

/**
 * @typedef {'ok' | 'warning' | 'critical'} Status
 * @typedef {{code: string, node?: number, text: string, advice: string, cause?: string, since?: number, help?: string,
 *   links?: [string, string][]}} Finding A problem that a health check found.
 * @typedef {{status: Status, writable?: boolean, summary: string, findings: Finding[]}} Health
 */

/** The tab's title gets an emoji, since no icon can be loaded while the node that served the page is down. */
export const STATUSES = {
  ok: {label: 'Healthy', icon: 'icon', path: 'm7 12.5 3.5 3.5L17 9'},
  warning: {label: 'Warning', icon: 'warning', emoji: '🟠', path: 'M12 7v6m0 4v.01'},
  critical: {label: 'Critical', icon: 'critical', emoji: '🔴', path: 'm8 8 8 8m0-8-8 8'},
}

/** A node's address in the text of a finding. */
const ADDRESS = / \((\w+:\/\/\S+)\)/

const [banner, state, icon] = ['#health', '#state', '[rel=icon]'].map((selector) => document.querySelector(selector))
const [bannerIcon, summary, list] = [h('span'), h('p', {role: 'alert'}), h('ul')]
const findings = new Rows(list, () => ({element: h('li')}), ({element}, finding) => setChildren(element, ...renderFinding(finding)))
banner.append(h('div', {class: 'headline'}, bannerIcon, summary), list)

/** A status as a shape, so as not to rely on colour. @param {Status} status */
export function statusIcon(status) {
  const {label, path} = STATUSES[status]
  return svg('svg', {class: `sign ${status}`, viewBox: '0 0 24 24', role: 'img', 'aria-label': label}, svg('path', {d: path}))
}

/** @param {Health | undefined} health @param {string} title View title. @param {number} now Same clock as `since`. */
export function showHealth(health, title, now) {
  const style = STATUSES[health?.status ?? 'ok']
  const href = `${PAGE_NODE_URL}/console/${style.icon}.svg`
  if (icon.href !== href) icon.href = href
  document.title = escapeControls(`${style.emoji ? `${style.emoji} ${health.writable ? health.findings[0].text : health.summary}` : title} · repl`)
  setAttributes(banner, {hidden: !health, class: health?.status})
  setAttributes(state, {class: `badge ${health?.status ?? ''}`})
  if (!health) return
  setChildren(state, style.label)
  setChildren(bannerIcon, statusIcon(health.status))
  // The news first, then what it means for writes. The list doesn't repeat it, and has only its address.
  const [worst] = health.findings
  const news = health.writable && worst?.code !== 'publishes_refused' ? worst : undefined
  setChildren(summary, ...withInlineCode(news ? `${news.text.replace(ADDRESS, '')} ${health.summary}` : health.summary))
  const titleOf = (finding) => (finding === news ? ADDRESS.exec(news.text)?.[1] ?? '' : finding.text)
  findings.show(health.findings.map((finding, n) => ({...finding, text: titleOf(finding), now, n})), ({n}) => n)
}

/**
 * The health to show if no node responds. It links to the consoles of the other nodes: CORS may block the page from
 * reaching them, but the user can follow a link.
 *
 * @param {{id: number, clientUrl: string}[]} nodes @param {number} since @param {string} [cause]
 * @returns {Health}
 */
export function unreachable(nodes, since, cause) {
  const others = nodes.filter(({clientUrl}) => clientUrl !== PAGE_NODE_URL)
  return {
    status: 'critical',
    summary: session.token && others.length > 0 ? "This page's node can't be reached." : 'No node can be reached.',
    findings: [{
      code: 'unreachable',
      text: 'The figures below are out of date.',
      advice: 'Check the nodes and your network. This page reconnects automatically.',
      links: others.map(({id, clientUrl}) => [`Console of node ${id}`, `${clientUrl}/console`]),
      since,
      cause,
    }],
  }
}

function renderFinding({text, advice, cause, since, now, help, links = help ? [['Read more', `${session.url}/docs/${help}`]] : []}) {
  return [
    text && h('strong', {}, ...withInlineCode(text)),
    h('span', {}, since && `for ${age((now - since) / 1000)}`),
    h('p', {}, ...withInlineCode(advice), ...links.flatMap(([name, href]) => [' ', h('a', {href}, name)])),
    cause && h('p', {}, h('code', {}, cause)),
  ]
}
