// Forms, on the page and in dialogs.

import {h, set, write} from './dom.js'
import {button, prose} from './parts.js'

/** @typedef {() => Promise<string | void> | void} Action Returns what to tell the user, or throws it. */

/** @param {object} [attributes] */
export function input(attributes) {
  return h('input', {autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false', ...attributes})
}

/** A control with its label above it. @param {string} label @param {HTMLElement} control @param {string} [hint] */
export function field(label, control, hint) {
  return h('label', {}, h('span', {}, label), control, hint && h('small', {}, hint))
}

/** A form that runs one action at a time. @param {Node[]} content @param {Node[]} buttons @param {Action} action */
export function form(content, buttons, action) {
  const said = h('p', {class: 'said', role: 'status'})
  const element = h('form', {class: 'stack', onsubmit}, ...content, h('div', {class: 'bar'}, ...buttons), said)

  async function onsubmit(event) {
    event.preventDefault()
    if (element.ariaBusy) return
    element.ariaBusy = 'true'
    tell('ok', '')
    try {
      tell('ok', (await action()) ?? '')
    } catch (error) {
      tell('critical', error.message)
    }
    element.ariaBusy = null
  }

  function tell(tone, text) {
    set(said, {class: `said ${tone}`})
    write(said, ...prose(text))
  }

  return element
}

/**
 * Opens a form in a dialog, which closes once the action has succeeded, unless there is something to say then.
 *
 * @param {{title: string, text: string, fields?: Node[], verb: string, isDanger?: boolean, action: Action, done?: string}} options
 */
export function dialog({title, text, fields = [], verb, isDanger, action, done}) {
  const buttons = [button('Cancel', () => element.close()), h('button', {class: isDanger ? 'danger' : 'primary'}, verb)]
  const element = h('dialog', {'aria-label': title, onclose: () => element.remove()},
    h('h2', {}, title),
    form([h('p', {class: 'summary'}, text), ...fields], buttons, async () => {
      await action()
      if (!done) return element.close()
      write(buttons[0], 'Close')
      buttons[0].focus()
      return done
    }))
  document.body.append(element)
  element.showModal()
}
