import type {Acknowledgement, ReplError} from '../../../src/index.js'
import {BLOCKED, OPEN_TOPICS} from '../topics.js'
import type {Page} from './page.js'

interface Value {
  /** Increases in the order of the calls. */
  readonly call: number
  readonly text: string
}

/** Publishes a message from the page, and checks the result. */
export function publish(page: Page, topic: string, text = 'text'): void {
  const {budget, journal, tokenRoute} = page.world
  const label = page.recordCall('publish', `${topic} ${text}`)
  const value: Value = {call: Number(label.slice(1)), text}
  const {blindRefreshes} = page

  if (!page.publishedTopics.has(topic)) budget.allow('backoff')
  page.publishedTopics.add(topic)
  budget.allow(page.watchers.size > 0 && !tokenRoute.isFailing ? 'publish' : 'publish without a token')
  if (text === BLOCKED) budget.allow('blocked call')

  const onAcknowledged = (acknowledgement: Acknowledgement): void => {
    journal.record(acknowledgement.repeated ? 'acknowledged again' : 'acknowledged', `${label} ${acknowledgement.id}`)
    page.hasMetBroker = true
    if (!isStoredInOrder(page, topic, value, acknowledgement)) {
      journal.violate('1: a publish is not stored once and in order', label)
    }
  }
  const onFailed = (error: ReplError): void => {
    journal.record(`publish fails (${error.code})`, label)
    if (error.code === 'user-changed' && page.blindRefreshes > blindRefreshes) return
    if (!mayFail(page, topic, value, error))
      journal.violate('5: a call fails without a reason', `${label} ${error.message}`)
  }

  page.unsettled.add(label)
  void page.client
    .publish(topic, value)
    .then(onAcknowledged, onFailed)
    .finally(() => page.unsettled.delete(label))
}

function isStoredInOrder({world}: Page, topic: string, {call}: Value, {id}: Acknowledgement): boolean {
  const log = world.broker.logs.find(({epoch}) => id.startsWith(epoch))
  const [first, ...later] = log?.select([topic]).filter(({value}) => (value as Value).call >= call) ?? []
  if (!first || log?.cursor(first.position) !== id) return false
  return (first.value as Value).call === call && later.every(({value}) => (value as Value).call > call)
}

function mayFail(page: Page, topic: string, {text}: Value, error: ReplError): boolean {
  if (page.mayDoubtAddress(error)) return true
  if (text === BLOCKED) return error.code === (page.world.hidesProxyErrors ? 'unreachable' : 'status-403')
  return !OPEN_TOPICS.includes(topic) && ['forbidden', 'topic-not-found'].includes(error.code)
}
