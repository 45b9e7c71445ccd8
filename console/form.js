// Forms, on the page and in dialogs.

import {button, withInlineCode} from './components.js'
import {h, setAttributes, setChildren} from './dom.js'
import {unescapeJson} from './json.js'

/** @typedef {() => Promise<string | void> | void} Action Returns a message for the user, or throws an error to show. */

/** @param {object} [attributes] */
export function input(attributes) {
  return h('input', {autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false', ...attributes})
}

/** Spaces and invisible characters at either end of a text. */
const PADDING = /^[\s\u200b\u2060\p{Bidi_Control}]+|[\s\u200b\u2060\p{Bidi_Control}]+$/gu

/** The characters that the page may show as escapes. */
const INVISIBLE = /^[\s\p{Cc}\p{Default_Ignorable_Code_Point}\p{Mark}]+$/u

/**
 * The name in an input, without the spaces that were pasted with it, and with the characters that the page shows as
 * escapes. A name that the page has filled in stays exact.
 *
 * @param {HTMLInputElement} control @returns {string}
 */
export function nameIn({value, defaultValue}) {
  if (value === defaultValue) return value
  return value.replace(PADDING, '').replace(/(\\u[\da-f]{4})+/g, (escapes) => (INVISIBLE.test(unescapeJson(escapes)) ? unescapeJson(escapes) : escapes))
}

/** A control with its label above it. @param {string} label @param {HTMLElement} control @param {string} [hint] */
export function field(label, control, hint) {
  return h('label', {}, h('span', {}, label), control, hint && h('small', {}, hint))
}

/** A form that runs one action at a time. @param {Node[]} content @param {Node[]} buttons @param {Action} action */
export function form(content, buttons, action) {
  const feedback = h('p', {class: 'feedback', role: 'status'})
  const element = h('form', {class: 'stack', onsubmit}, ...content, h('div', {class: 'bar'}, ...buttons), feedback)

  async function onsubmit(event) {
    event.preventDefault()
    if (element.ariaBusy) return
    element.ariaBusy = 'true'
    showFeedback('ok', '')
    try {
      showFeedback('ok', (await action()) ?? '')
    } catch (error) {
      showFeedback('critical', error.message)
    }
    element.ariaBusy = null
  }

  function showFeedback(tone, text) {
    setAttributes(feedback, {class: `feedback ${tone}`})
    setChildren(feedback, ...withInlineCode(text))
  }

  return element
}

/**
 * Opens a form in a dialog, which closes once the action has succeeded, unless that returns a message to show.
 *
 * @param {{title: string | (Node | string)[], text: string, fields?: Node[], submitLabel: string,
 *   isDanger?: boolean, action: Action}} options
 * @returns {HTMLDialogElement}
 */
export function dialog({title, text, fields = [], submitLabel, isDanger, action}) {
  const buttons = [button('Cancel', () => element.close()), h('button', {class: isDanger ? 'danger' : 'primary'}, submitLabel)]
  const heading = h('h2', {}, ...[title].flat())
  const element = h('dialog', {'aria-label': heading.textContent, onclose: () => element.remove()},
    heading,
    form([h('p', {class: 'summary'}, text), ...fields], buttons, async () => {
      const message = await action()
      if (!message) return element.close()
      setChildren(buttons[0], 'Close')
      buttons[0].focus()
      return message
    }))
  document.body.append(element)
  element.showModal()
  return element
}

/**
 * Asks before a destructive step, and resolves to whether the user has agreed.
 *
 * @param {{title: string, text: string, submitLabel: string}} options @returns {Promise<boolean>}
 */
export function confirmed(options) {
  return new Promise((resolve) => {
    dialog({...options, isDanger: true, action: () => resolve(true)}).addEventListener('close', () => resolve(false))
  })
}
