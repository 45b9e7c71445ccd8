// Shared UI components: headings, panels, badges, metric tiles, toggle groups and users' text.

import {h, setAttributes, setChildren} from './dom.js'
import {CONTROL, unicodeEscape} from './format.js'
import {tokenize} from './json.js'

/** @typedef {Node | string | false | undefined} Child */

/** Longer titles get a smaller font. */
const TITLE_CHARS = 48

/** A control, a last character that is a space, or a first one that is invisible, as the whole text may then be. */
const HIDDEN_CHARACTER = new RegExp(String.raw`(${CONTROL.source}|\s$|^[\s\p{Default_Ignorable_Code_Point}\p{Mark}])`, 'u')

/** The top of a view. @param {string} title @param {Child} summary @param {Child[]} actions */
export function heading(title, summary, ...actions) {
  return h('div', {class: 'heading'}, h('div', {}, h('h1', {tabindex: '-1', class: title.length > TITLE_CHARS && 'long-title'}, userText(title)), summary), ...actions)
}

/** @param {string} title @param {Child} aside Shown beside the title. @param {Child[]} content */
export function panel(title, aside, ...content) {
  return h('section', {class: 'panel', 'aria-label': title}, h('header', {}, h('h2', {}, title), aside), ...content)
}

/** @param {Child} text @param {'ok' | 'warning' | 'critical' | 'accent' | ''} [tone] */
export function badge(text, tone = '') {
  return h('span', {class: `badge ${tone}`}, text)
}

/** @param {string} label @param {() => void} onclick @param {object} [attributes] */
export function button(label, onclick, attributes) {
  return h('button', {type: 'button', onclick, ...attributes}, label)
}

/** A bar that visualizes the number beside it. @param {number} share From 0 to 1. */
export function meter(share) {
  return h('span', {class: 'meter', '--share': Math.min(1, share || 0).toFixed(2)})
}

/** A large figure with a label, and a line below it. @param {string} label @param {Child} [sparkline] */
export function tile(label, sparkline) {
  const [value, hint] = [h('strong'), h('small')]
  return {
    element: h('div', {class: 'panel tile'}, h('dt', {}, label), h('dd', {}, value, hint, sparkline)),
    show(figure, more) {
      setChildren(value, figure)
      setChildren(hint, more)
    },
  }
}

/**
 * Buttons of which one is pressed. Calls `choose` when that changes.
 *
 * @template T
 * @param {string} label @param {Record<string, T>} options @param {T} first @param {(option: T) => void} choose
 */
export function toggleGroup(label, options, first, choose) {
  const buttons = Object.entries(options).map(([name, option]) => button(name, ({target}) => {
    for (const each of buttons) setAttributes(each, {'aria-pressed': String(each === target)})
    choose(option)
  }, {'aria-pressed': String(option === first)}))
  return h('div', {class: 'choice', role: 'group', 'aria-label': label}, ...buttons)
}

/** Shows one of several sections. @param {Record<string, HTMLElement>} sections @param {() => void} changed */
export function tabs(sections, changed) {
  const all = Object.values(sections)
  const show = (chosen) => all.forEach((section) => setAttributes(section, {hidden: section !== chosen}))
  const bar = toggleGroup('Sections', sections, all[0], (chosen) => {
    show(chosen)
    changed()
  })
  setAttributes(bar, {class: 'tabs'})
  show(all[0])
  return [bar, ...all]
}

/** A message from a node, in which backticks mark code. @param {string} text */
export function withInlineCode(text) {
  return text.split('`').map((part, n) => (n % 2 ? h('code', {}, ...withUnbrokenFlags(part)) : part))
}

/** Browsers would otherwise break a line at the hyphens of a flag. @param {string} code */
function withUnbrokenFlags(code) {
  return code.split(/(--[a-z-]+)/).map((part, n) => (n % 2 ? h('span', {class: 'flag'}, part) : part))
}

/**
 * Text that a user has chosen. It has its own direction, which doesn't affect the text around it.
 *
 * @param {string} text @param {object} [attributes]
 */
export function userText(text, attributes) {
  const element = h('bdi', attributes)
  // A value may have more parts than a function can take as arguments.
  text.split(HIDDEN_CHARACTER).forEach((part, n) => element.append(n % 2 ? h('bdi', {class: 'escape'}, unicodeEscape(part)) : part))
  return element
}

/** JSON with its names, strings and other literals coloured, and isolated from each other. @param {string} json */
export function highlightJson(json) {
  const element = h('span')
  let end = 0
  for (const {0: token, index} of tokenize(json)) {
    if ('{}[],:'.includes(token)) continue
    const kind = json[index + token.length] === ':' ? 'key' : token[0] === '"' ? 'string' : 'literal'
    element.append(json.slice(end, index), userText(token, {class: kind}))
    end = index + token.length
  }
  element.append(json.slice(end))
  return element
}

/** @param {string} name */
export function topicLink(name) {
  return h('a', {href: topicHref(name)}, userText(name))
}

/** @param {string} name */
export function topicHref(name) {
  return `#/topics/${encodeURIComponent(name)}`
}

/** A user's name, which leads to what the nodes know about them. @param {string} user */
export function userLink(user) {
  return h('a', {href: `#/users?${new URLSearchParams({user})}`}, userText(user))
}
