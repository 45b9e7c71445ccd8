import {checkOptions} from '../basics/known-options.js'
import {checkRetention, ignore, send, SETTING_NAMES, type AnyClient, type TopicSettings} from '../functions/topics.js'
import type {Retention} from '../protocol/message.js'
import {REQUEST_OPTION_NAMES, type RequestOptions} from '../requests/request.js'

/** The settings that new topics get. Omitted settings use the nodes' defaults. */
export interface PolicySettings extends TopicSettings {
  readonly retention?: Retention
  /** Whether publishing to a topic that doesn't exist creates the topic. */
  readonly autoCreate?: boolean
}

export interface Policy extends PolicySettings {
  /** If several patterns match a topic, the most specific one applies. */
  readonly pattern: string
  readonly retention: Retention
  /** Whether the policy is declared in the nodes' settings, so that requests can't change it. */
  readonly declared?: true
  /** A warning that the settings may not work as intended. Usually absent. */
  readonly warning?: string
}

/**
 * Sets or replaces the policy of a pattern. Existing topics stay as they are. `settings` may be a {@link Policy} from
 * {@link listPolicies}. Requires the `admin` permission.
 */
export async function setPolicy(
  client: AnyClient,
  pattern: string,
  settings: PolicySettings,
  options?: RequestOptions,
): Promise<Policy> {
  const body = settingsOf(settings)
  checkOptions('a policy', body, ['retention', 'autoCreate', ...SETTING_NAMES])
  checkRetention(settings.retention)
  checkOptions('setPolicy', options, REQUEST_OPTION_NAMES)
  return (await send(client, 'PUT', policyPath(pattern), 'pattern', body, options)) as Policy
}

/** Returns all policies, sorted by the bytes of their patterns. Requires the `admin` permission. */
export async function listPolicies(client: AnyClient, options?: RequestOptions): Promise<Policy[]> {
  checkOptions('listPolicies', options, REQUEST_OPTION_NAMES)
  return ((await send(client, 'GET', '/policies', 'policies', undefined, options)) as {policies: Policy[]}).policies
}

/** Deletes the policy of a pattern, if it has one. Requires the `admin` permission. */
export async function deletePolicy(client: AnyClient, pattern: string, options?: RequestOptions): Promise<void> {
  checkOptions('deletePolicy', options, REQUEST_OPTION_NAMES)
  await send(client, 'DELETE', policyPath(pattern), '', undefined, options).catch(ignore('policy-not-found'))
}

/** Leaves out the members that only describe a policy. A value that is no object is left for the check to reject. */
function settingsOf(policy: Partial<Policy>): PolicySettings {
  if (typeof policy !== 'object') return policy
  const {pattern: _, declared: __, warning: ___, ...settings} = policy
  return settings
}

function policyPath(pattern: string): string {
  return `/policies/${encodeURIComponent(pattern)}`
}
