// Topic policies: default settings for new topics, by name pattern.

import {request} from './api.js'
import {badge, button, panel, userText} from './components.js'
import {h, setChildren} from './dom.js'
import {dialog, field, input, nameIn} from './form.js'
import {stringifySettings} from './json.js'
import {describeSettings, settingsFields, settingsList} from './settings.js'
import {table} from './table.js'

/** @typedef {import('./settings.js').Settings} Settings */
/** @typedef {Settings & {pattern: string, declared?: boolean}} Policy */

/** The API refuses to change a declared policy, so this stands in place of its buttons. */
const DECLARED_HINT = "Change this policy in the nodes' configuration."

/** All policies. */
export function policiesPanel() {
  let policies = []
  const list = table('Policies', [
    {name: 'Pattern', kind: 'long', cell: ({pattern, declared}) =>
      [h('code', {}, userText(pattern)), declared && badge('declared'), declared && h('small', {}, DECLARED_HINT)]},
    {name: 'Settings', kind: 'long', cell: (policy) =>
      h('p', {class: 'chips'}, ...describeSettings(policy).map(([label, text]) => h('span', {}, `${label}: `, h('strong', {}, userText(text)))))},
    {name: 'Actions', kind: 'actions', cell: ({pattern, declared}) => !declared && [
      button('Edit…', () => edit(policies.find((each) => each.pattern === pattern), refresh), {'aria-label': `Edit the policy for ${pattern}`}),
      button('Delete…', () => remove(pattern, refresh), {'aria-label': `Delete the policy for ${pattern}`}),
    ]},
  ], ({pattern}) => pattern)
  const {refresh, feedback} = loader((all) => {
    policies = all
    list.show(all, 'No policies yet. New topics use the server defaults.')
  }, () => list.show([]))
  const top = h('header', {},
    h('p', {class: 'summary'}, 'A new topic starts with the settings of the most specific pattern that matches its name.'),
    button('New policy…', () => edit(undefined, refresh)))
  return {element: h('div', {class: 'panel'}, top, list.element, feedback), refresh}
}

/** The policy for one topic. @param {string} name */
export function policyPanel(name) {
  let policy
  const content = h('div')
  const change = button('', () => edit(policy, refresh, name.replace(/:[^:]*$/, ':*')), {hidden: true})
  const {refresh, feedback} = loader((all) => {
    policy = policyOf(name, all)
    change.hidden = Boolean(policy?.declared)
    setChildren(change, policy ? 'Edit policy…' : 'New policy…')
    if (!policy) return setChildren(content, h('p', {class: 'empty'}, 'No policy matches this name.'))
    setChildren(content,
      h('p', {class: 'note'}, 'New topics that match ', h('code', {}, userText(policy.pattern)), ' start with:'),
      settingsList(policy),
      policy.declared && h('p', {class: 'note'}, badge('declared'), ` ${DECLARED_HINT}`))
  }, () => {
    change.hidden = true
    setChildren(content)
  })
  return {element: panel('Policy', change, content, feedback), refresh}
}

/** The most specific matching policy. The first level that differs decides: a literal before `*` before `**`. */
function policyOf(name, policies) {
  const levels = name.split(':')
  const matches = ({pattern}) => {
    const wanted = pattern.split(':')
    const fits = wanted.at(-1) === '**' ? levels.length >= wanted.length : levels.length === wanted.length
    return fits && wanted.every((level, n) => level[0] === '*' || level === levels[n])
  }
  const rank = ({pattern}) => pattern.split(':').map((level) => (level[0] === '*' ? level.length : 0)).join('')
  return policies.filter(matches).sort((one, other) => rank(one).localeCompare(rank(other)))[0]
}

/**
 * Loads the policies, one request at a time: a node may wait for its leader. If a request fails, `clear` is called,
 * and `feedback` says why.
 *
 * @param {(policies: Policy[]) => void} show @param {() => void} clear
 */
function loader(show, clear) {
  let isWaiting = false
  const reason = h('p', {class: 'feedback critical', role: 'status'})

  async function refresh() {
    if (isWaiting) return
    isWaiting = true
    const response = await request('GET', '/policies').catch((error) => error)
    isWaiting = false
    setChildren(reason, response instanceof Error && response.message)
    if (response instanceof Error) clear()
    else show(response.policies)
  }

  return {refresh, feedback: h('div', {class: 'pages'}, reason)}
}

function edit(policy, onSuccess, suggested) {
  const pattern = input({required: true, placeholder: 'orders:*', value: policy?.pattern ?? suggested, readonly: Boolean(policy)})
  const settings = settingsFields('policy', policy)
  dialog({
    title: policy ? 'Edit policy' : 'New policy',
    text: 'The policy applies to topics that are created from now on. Existing topics are not changed. Clear a field to reset it to its default.',
    fields: [field('Pattern', pattern, '* matches one level of a name, and a final ** matches all remaining levels.'), settings.element],
    submitLabel: 'Save',
    async action() {
      const changes = settings.read()
      const name = nameIn(pattern)

      // PUT replaces the whole policy, which somebody else may have changed since the form was opened.
      const current = (await request('GET', '/policies')).policies.find((each) => each.pattern === name)
      if (policy && !current) throw new Error('This policy was deleted in the meantime.')
      if (!policy && current && !current.declared) throw new Error('This pattern already has a policy. Edit that one instead.')

      await request('PUT', pathOf(name), stringifySettings(policy ? merged(current, changes) : changes))
      await onSuccess()
    },
  })
}

/** The body that sets a policy with some settings changed. @param {Policy} policy @param {Settings} changes @returns {Settings} */
function merged(policy, changes) {
  const readOnly = {pattern: undefined, declared: undefined, warning: undefined}
  return {...policy, ...readOnly, ...changes, retention: {...policy.retention, ...changes.retention}}
}

function remove(pattern, onSuccess) {
  const action = () => request('DELETE', pathOf(pattern)).then(onSuccess)
  const title = ['Delete the policy for ', userText(pattern), '?']
  dialog({title, text: 'Existing topics are not changed.', submitLabel: 'Delete', isDanger: true, action})
}

function pathOf(pattern) {
  return `/policies/${encodeURIComponent(pattern)}`
}
