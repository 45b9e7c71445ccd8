// The settings of topics and policies (defaults for new topics): as text, and as the fields of a form.

import {userText} from './components.js'
import {h} from './dom.js'
import {field, input, nameIn} from './form.js'
import {SIZE, TIME, ambiguousMeanings, parseAmount, formatExact} from './format.js'

/**
 * @typedef {{retention?: {maxMessages?: number, maxBytes?: number, maxAgeSeconds?: number},
 *   expireAfterSeconds?: number | null, endAfterSeconds?: number | null, endPermission?: 'publish' | 'manage',
 *   presence?: boolean, presenceLog?: string | null, autoCreate?: boolean}} Settings
 */

const ON_OFF = {on: true, off: false}

const RETENTION_KEYS = ['maxMessages', 'maxBytes', 'maxAgeSeconds']

/** A setting is one of its `choices`, a name, or an amount. `unset` is the text of one that a response leaves out. */
const SETTINGS = [
  {key: 'maxMessages', label: 'Max messages', example: '1000, or 0 to keep none'},
  {key: 'maxBytes', label: 'Max size', example: '16 MiB', units: SIZE},
  {key: 'maxAgeSeconds', label: 'Max age', example: '10 min or 7 d', units: TIME},
  {key: 'expireAfterSeconds', label: 'Deleted when idle for', example: '90 d, or never', units: TIME, unset: 'never'},
  {key: 'endAfterSeconds', label: 'Ended when idle for', example: '2 min, or never', units: TIME, unset: 'never'},
  {key: 'endPermission', label: 'Permission to end', choices: {publish: 'publish', manage: 'manage'}, unset: 'publish'},
  {key: 'presence', label: 'Presence', choices: ON_OFF},
  {key: 'presenceLog', label: 'Presence log', example: 'visits (the topic that records joins and leaves)', isName: true},
  {key: 'autoCreate', label: 'Auto-create', choices: ON_OFF},
]

/** @param {Settings['retention']} retention */
export function retentionText({maxMessages, maxBytes, maxAgeSeconds}) {
  if (maxMessages === 0) return 'live only'
  const parts = [maxMessages && messageLimit(maxMessages), maxBytes && formatExact(maxBytes, SIZE), maxAgeSeconds && formatExact(maxAgeSeconds, TIME)]
  return parts.filter(Boolean).join(' · ')
}

/** Without separators, as the form takes it. @param {number | string} maxMessages @returns {string} */
export function messageLimit(maxMessages) {
  return `${maxMessages} ${maxMessages === 1 ? 'message' : 'messages'}`
}

/** The label and text of everything that is set. @param {Settings} settings @returns {[string, string][]} */
export function describeSettings(settings) {
  return SETTINGS.map((setting) => [setting.label, textOf(setting, settings)]).filter(([, text]) => text)
}

/** The settings as a definition list. @param {Settings} settings */
export function settingsList(settings) {
  return h('dl', {class: 'facts'}, ...describeSettings(settings).map(([label, text]) => h('div', {}, h('dt', {}, label), h('dd', {}, userText(text)))))
}

/**
 * Fields for settings. `read` returns only the changed ones, so that concurrent changes are preserved. A setting that
 * was reset to its default is `undefined`.
 *
 * @param {'topic' | 'policy'} kind @param {Settings} [current]
 */
export function settingsFields(kind, current) {
  const isChange = kind === 'topic' && current !== undefined
  const fields = SETTINGS.filter(({key}) => kind === 'policy' || key !== 'autoCreate').map((setting) => {
    const control = setting.choices
      ? h('select', {}, !isChange && h('option', {value: ''}, 'default'), ...Object.keys(setting.choices).map((text) => h('option', {}, text)))
      : input({required: isChange && !setting.isName, placeholder: isChange ? setting.isName && 'none' : 'default'})
    control.value = current ? textOf(setting, current) : ''
    return {...setting, control, before: control.value}
  })
  return {
    element: h('div', {class: 'pairs'}, ...fields.map(({label, control, example}) => field(label, control, example && `Such as ${example}`))),
    /** @returns {Settings} */
    read() {
      const changes = {retention: {}}
      for (const each of fields.filter(({control, before}) => control.value !== before && control.value.trim() !== before)) {
        const owner = RETENTION_KEYS.includes(each.key) ? changes.retention : changes
        owner[each.key] = valueOf(each)
      }
      return changes
    },
  }
}

function textOf({key, choices, units, unset = ''}, settings) {
  const value = {...settings, ...settings.retention}[key]
  if (value === undefined) return unset
  if (choices) return Object.keys(choices).find((text) => choices[text] === value)
  return units ? formatExact(value, units) : String(value)
}

function valueOf({key, label, example, choices, isName, units, unset, control}) {
  if (choices) return choices[control.value]
  if (isName) return nameIn(control) || null
  if (!control.required && !control.value.trim()) return undefined
  if (unset === 'never' && /^ *never *$/i.test(control.value)) return null

  const amount = units ? control.value : control.value.replace(/messages?\s*$/i, '')
  const meanings = ambiguousMeanings(amount, units)
  const value = parseAmount(amount, units)
  if (!meanings && !Number.isNaN(value)) return value

  control.focus()
  if (meanings) throw new Error(`“${label}”: ${control.value.trim()} could mean ${meanings.join(' or ')}. Write the one that you mean.`)
  throw new Error(`“${label}” takes a value such as ${example}.`)
}
