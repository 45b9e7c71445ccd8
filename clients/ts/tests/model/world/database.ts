import {ROWS_TOPIC} from '../topics.js'
import type {World} from './world.js'

export interface Row {
  readonly id: string
  /** The number of the commit that has written it. */
  readonly version: number
  readonly source: 'load' | 'message'
}

/** The table behind a live list. A restore of the broker doesn't affect it. */
export class Database {
  /** Until this time, queries fail. */
  unavailableUntil = 0
  readonly #world: World
  readonly #rows = new Map<string, Row>()
  #commits = 0

  constructor(world: World) {
    this.#world = world
  }

  get rows(): Row[] {
    return [...this.#rows.values()]
  }

  /** Changes a row, and publishes that. A bulk update publishes only `null`. */
  commit(id: string, change: 'update' | 'removal' | 'bulk update'): void {
    const {broker, journal} = this.#world
    const version = ++this.#commits
    if (change === 'removal') this.#rows.delete(id)
    else this.#rows.set(id, {id, version, source: 'load'})

    const value: Row | null = change === 'bulk update' ? null : {id, version, source: 'message'}
    const acknowledgement = broker.publish(ROWS_TOPIC, {value, type: change === 'removal' ? 'deleted' : undefined})
    journal.record(change, `${id}${version} ${acknowledgement.id}`)
  }

  /** Reads all rows from the page. Queries differ in speed, so that one may overtake another. */
  async query(): Promise<Row[]> {
    const {clock, network} = this.#world
    await clock.wait(network.delayMs())
    const {rows} = this
    await clock.wait(network.delayMs() + 500 * clock.random())
    if (clock.now() < this.unavailableUntil) throw new Error('the database is down')
    return rows
  }
}
