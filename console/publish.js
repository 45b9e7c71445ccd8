// A form that publishes its value byte for byte.

import {request, topicPath} from './api.js'
import {button, panel} from './components.js'
import {h} from './dom.js'
import {field, form, input, nameIn} from './form.js'
import {escapeControls} from './format.js'
import {jsonFields, prettyPrint} from './json.js'

/** @param {string} name The topic. */
export function publishPanel(name) {
  const value = h('textarea', {rows: 7, spellcheck: 'false', required: true, placeholder: '{"text": "hello"}'})
  const [type, key] = [input({placeholder: 'optional'}), input({placeholder: 'optional'})]
  const headers = h('div', {class: 'headers'})
  const add = button('Add a header', () => addHeader().firstChild.focus())
  const fields = [
    field('Value, as JSON', value),
    h('div', {class: 'pairs'}, field('Type', type, 'The name of the event'), field('Idempotency key', key, 'Prevents duplicates')),
    headers,
  ]

  function addHeader(header, text) {
    const row = h('div', {},
      input({'aria-label': 'Header name', placeholder: 'Header', required: true, value: header}),
      input({'aria-label': 'Header value', placeholder: 'Value', value: text}),
      button('×', () => {
        row.remove()
        add.focus()
      }, {'aria-label': 'Remove this header'}))
    return headers.appendChild(row)
  }

  async function publish() {
    try {
      JSON.parse(value.value)
    } catch {
      throw new Error(`This is not JSON. Put text in quotes: ${JSON.stringify(value.value)}`)
    }
    const pairs = new Map([...headers.children].map(({children: [header, text]}) => [nameIn(header), text.value]))
    if (pairs.size < headers.childElementCount) throw new Error('Two headers have the same name.')
    const rest = JSON.stringify({headers: Object.fromEntries(pairs), type: nameIn(type) || undefined, key: key.value || undefined})
    const {id} = await request('POST', topicPath(name), {body: `{"value": ${value.value}, ${rest.slice(1)}`})
    return `Stored as ${id}.`
  }

  return {
    element: panel('Publish', '', form(fields, [add, h('button', {class: 'primary'}, 'Publish')], publish)),
    /** Fills the form with a stored message. @param {string} json */
    fill(json) {
      const message = JSON.parse(json)
      value.value = escapeControls(prettyPrint(jsonFields(json).get('value')))
      type.value = type.defaultValue = message.type ?? ''
      key.value = ''
      headers.replaceChildren()
      for (const pair of Object.entries(message.headers)) addHeader(...pair)
      value.focus()
    },
  }
}
