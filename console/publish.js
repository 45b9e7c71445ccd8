// A form that publishes its value byte for byte.

import {requestText, topicPath} from './api.js'
import {button, panel} from './components.js'
import {h} from './dom.js'
import {field, form, input, nameIn} from './form.js'
import {CONTROL, escapeControls, unicodeEscape} from './format.js'
import {jsonFields, prettyPrint} from './json.js'

/** @param {string} name The topic. @param {() => boolean} keepsMessages Whether it is known to keep any. */
export function publishPanel(name, keepsMessages) {
  const value = h('textarea', {rows: 7, spellcheck: 'false', required: true, placeholder: '{"text": "hello"}'})
  const [type, key] = [input({placeholder: 'optional'}), input({placeholder: 'optional'})]
  const headers = h('div', {class: 'headers'})
  /** The exact texts of a copied message's headers, by input. An input would drop their line breaks. */
  const copied = new WeakMap()
  const add = button('Add a header', () => addHeader().firstChild.focus())
  const fields = [
    field('Value, as JSON', value),
    h('div', {class: 'pairs'}, field('Type', type, 'The name of the event'), field('Idempotency key', key, 'Prevents duplicates')),
    headers,
  ]

  function addHeader(header, text) {
    const row = h('div', {},
      headerInput(header, {'aria-label': 'Header name', placeholder: 'Header', required: true}),
      headerInput(text, {'aria-label': 'Header value', placeholder: 'Value'}),
      button('×', () => {
        row.remove()
        add.focus()
      }, {'aria-label': 'Remove this header'}))
    return headers.appendChild(row)
  }

  function headerInput(text, attributes) {
    const control = input({...attributes, value: text?.replace(CONTROL, unicodeEscape), oninput: () => copied.delete(control)})
    copied.set(control, text)
    return control
  }

  /** Written by hand, since an object would reorder numeric names, and drop the duplicates of a copied message. */
  function headersJson() {
    const rows = [...headers.children].map(({children: [header, text]}) =>
      ({name: copied.get(header) ?? nameIn(header), text: copied.get(text) ?? text.value, isTyped: !copied.get(header)}))
    const isRepeated = (row) => row.isTyped && rows.some((other) => other !== row && other.name === row.name)
    if (rows.some(isRepeated)) throw new Error('Two headers have the same name.')
    return `{${rows.map(({name, text}) => `${JSON.stringify(name)}:${JSON.stringify(text)}`).join()}}`
  }

  async function publish() {
    try {
      JSON.parse(value.value)
    } catch {
      throw new Error(`This is not JSON. Put text in quotes: ${JSON.stringify(value.value)}`)
    }
    const rest = JSON.stringify({type: nameIn(type) || null, key: key.value || null})
    const {status, text} = await requestText('POST', topicPath(name), `{"value": ${value.value}, "headers": ${headersJson()}, ${rest.slice(1)}`)
    const {id} = JSON.parse(text)
    if (status === 200) return `Nothing new was published: this key was already used for ${id}.`
    return `${keepsMessages() ? 'Stored' : 'Published'} as ${id}.`
  }

  return {
    element: panel('Publish', '', form(fields, [add, h('button', {class: 'primary'}, 'Publish')], publish)),
    /** Fills the form with a stored message. @param {string} json */
    fill(json) {
      const message = new Map(jsonFields(json))
      value.value = escapeControls(prettyPrint(message.get('value')))
      type.value = type.defaultValue = JSON.parse(message.get('type') ?? '""')
      key.value = ''
      headers.replaceChildren()
      for (const [header, text] of jsonFields(message.get('headers'))) addHeader(header, JSON.parse(text))
      value.focus()
    },
  }
}
