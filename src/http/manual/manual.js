// The manual's search, and the buttons that copy its code. Without scripts, the pages have neither.

import {Index} from './ranking.js'
import {split, stem, terms} from './words.js'

const RESULTS_MAX = 12
/** Measured in parts from `split`: a word and its separator are two parts. */
const [EXCERPT_PARTS, EXCERPT_LEAD] = [56, 20]

const box = document.getElementById('search')
const [field, results, status, list] = ['input', 'section', 'p', 'ol'].map((name) => box.querySelector(name))

/** @type {Promise<Index | undefined> | undefined} Fetched at the first search, and again after a failure. */
let loading

box.hidden = false
field.addEventListener('focus', search)
field.addEventListener('input', search)
box.addEventListener('keydown', handleKey)
// The result may be on this page: make it visible.
list.addEventListener('click', () => {
  document.activeElement.blur()
  results.hidden = true
})
for (const type of ['pointerdown', 'focusin']) {
  addEventListener(type, ({target}) => (results.hidden ||= !box.contains(target)))
}
addEventListener('keydown', (event) => {
  if (event.key !== '/' || event.target === field || event.ctrlKey || event.metaKey || event.altKey) return
  event.preventDefault()
  field.focus()
  field.select()
})

// A diff can't be pasted anywhere.
for (const block of document.querySelectorAll('main pre:not(:has(ins, del))')) addCopyButton(block)

// The menu may be longer than the window.
const menu = document.getElementById('menu')
const {offsetTop, offsetHeight} = menu.querySelector('[aria-current]')
if (offsetTop + offsetHeight > menu.clientHeight) menu.scrollTop = offsetTop - menu.clientHeight / 2

/** @param {HTMLElement} block */
function addCopyButton(block) {
  const button = Object.assign(make('button', 'Copy'), {type: 'button', ariaLive: 'polite'})
  button.addEventListener('click', async () => (button.textContent = (await copy(block)) ? 'Copied' : 'Selected'))
  for (const type of ['blur', 'pointerleave']) button.addEventListener(type, () => (button.textContent = 'Copy'))

  const frame = Object.assign(make('div'), {className: 'copyable'})
  block.replaceWith(frame)
  frame.append(block, button)
}

/** Returns whether the text is in the clipboard. If not, it is left selected. @param {HTMLElement} block */
async function copy(block) {
  try {
    await navigator.clipboard.writeText(block.textContent)
    return true
  } catch {
    // Only secure origins have the Clipboard API, and many nodes serve plain HTTP.
    getSelection().selectAllChildren(block)
    const isCopied = document.execCommand('copy')
    if (isCopied) getSelection().removeAllRanges()
    return isCopied
  }
}

/** @param {KeyboardEvent} event */
async function handleKey(event) {
  if (event.isComposing) return
  if (event.key === 'Escape') {
    field.value = ''
    field.focus()
    results.hidden = true
  } else if (event.key === 'Enter' && event.target === field) {
    await search()
    list.querySelector('a')?.click()
  } else if (event.key === 'ArrowDown' || event.key === 'ArrowUp') {
    event.preventDefault()
    const focusable = [field, ...list.querySelectorAll('a')]
    focusable[focusable.indexOf(event.target) + (event.key === 'ArrowDown' ? 1 : -1)]?.focus()
  }
}

async function search() {
  loading ??= fetch(new URL('search.json', import.meta.url))
    .then(async (response) => new Index(await response.json()))
    .catch(() => (loading = undefined))
  const found = (await loading)?.search(field.value)
  const shown = found?.sections.slice(0, RESULTS_MAX) ?? []
  results.hidden = field.value.trim() === '' || !box.contains(document.activeElement)
  status.textContent = found ? summary(found) : 'Search is unavailable: the node is not responding.'
  list.replaceChildren(...shown.map((section) => entry(section, found.terms)))
  results.scrollTop = 0
}

/** @param {ReturnType<Index['search']>} found */
function summary({sections, missing}) {
  if (missing.length === 0) return countLabel(sections.length)
  const named = new Intl.ListFormat('en', {type: 'disjunction'}).format(missing.map((word) => `“${word}”`))
  return `No page has ${named}. ${sections.length === 0 ? 'Try other words.' : `${countLabel(sections.length)} with other words`}`
}

/** @param {number} count */
function countLabel(count) {
  if (count === 0) return 'Nothing found. Try other words.'
  if (count > RESULTS_MAX) return `The best ${RESULTS_MAX} of ${count} sections`
  return count === 1 ? '1 section' : `${count} sections`
}

/**
 * @param {import('./ranking.js').Section} section
 * @param {Set<string>} queryTerms
 */
function entry({url, page, heading, text, code}, queryTerms) {
  const link = make('a', make('strong', heading), ' ', make('small', page), excerpt(`${text}\n${code}`.trim(), queryTerms))
  link.href = new URL(`..${url}`, import.meta.url)
  return make('li', link)
}

/**
 * The line with most of the query terms, from shortly before the first one, with all of them marked.
 *
 * @param {string} text
 * @param {Set<string>} queryTerms
 */
function excerpt(text, queryTerms) {
  const lines = text.split('\n')
  const counts = lines.map((line) => new Set(terms(line).filter((term) => queryTerms.has(term))).size)
  const parts = split(lines[counts.indexOf(Math.max(...counts))])
  const isMatch = (part) => queryTerms.has(stem(part.toLowerCase()))
  const start = Math.max(0, Math.min(parts.findIndex(isMatch) - EXCERPT_LEAD, parts.length - EXCERPT_PARTS))
  const end = start + EXCERPT_PARTS
  const marked = parts.slice(start, end).map((part) => (isMatch(part) ? make('mark', part) : part))
  return make('p', start > 0 ? '…' : '', ...marked, end < parts.length ? '…' : '')
}

/**
 * @param {string} name
 * @param {...(Node | string)} children
 */
function make(name, ...children) {
  const element = document.createElement(name)
  element.append(...children)
  return element
}
