import type {LiveList} from '../../../src/index.js'
import {ROWS_TOPIC} from '../topics.js'
import type {Row} from '../world/database.js'
import type {Page} from './page.js'
import {Watch} from './watch.js'

/** Each load adds a row with this id, whose version is the number of the load. */
const MARKER = 'load'

/** A live list. It checks invariant 7: the list ends up like the database, and never goes back to an older state. */
export class ListWatch extends Watch {
  protected readonly subscription: LiveList
  /** The last state of each row that has come from a message. */
  readonly #published = new Map<string, Row>()
  #shown = ''
  #loads = 0
  #shownLoad = 0
  /** The first load since the last call of `reload`. */
  #wantedLoad = 1

  constructor(page: Page) {
    super(page, 'watch rows', [ROWS_TOPIC])
    this.subscription = page.library.watchRows(page.client, ROWS_TOPIC, {
      load: () => this.#load(),
      onChange: (rows) => this.#onChange(rows),
      onLoadError: () => this.record('load fails'),
      onError: this.onError,
    })
  }

  reload(): void {
    this.record('reload')
    this.#wantedLoad = this.#loads + 1
    this.subscription.reload()
  }

  protected missing(): string | undefined {
    if (this.#shownLoad < this.#wantedLoad) return `lacks load ${this.#wantedLoad}`
    const actual = describeRows(this.page.world.database.rows)
    return this.#shown === actual ? undefined : `lacks the rows [${actual}]`
  }

  async #load(): Promise<Row[]> {
    const {watchers, world} = this.page
    const version = ++this.#loads
    this.record('load', `${version}`)

    // A subscription that takes seconds to open counts as an outage.
    const opensPromptly = world.isUnhindered && world.settings.latencyMs <= 40 && world.broker.rejections.length === 0
    const isNeeded = version <= this.#wantedLoad || !opensPromptly || world.journal.events.has('bulk update')
    if (!isNeeded || !watchers.has(this)) world.journal.violate('7: a list loads without a reason', this.label)

    return [...(await world.database.query()), {id: MARKER, version, source: 'load'}]
  }

  #onChange(rows: ReadonlyMap<string, Row>): void {
    const {journal} = this.page.world
    const load = rows.get(MARKER)?.version ?? 0
    this.#shown = describeRows([...rows.values()].filter(({id}) => id !== MARKER))
    this.record('rows', `of load ${load}: ${this.#shown}`)
    this.markStarted()

    if (load !== this.#shownLoad && load < Math.max(this.#shownLoad, this.#wantedLoad)) {
      journal.violate('7: a list shows outdated rows', `${this.label} load ${load}`)
    }
    this.#shownLoad = load

    for (const row of rows.values()) {
      const before = this.#published.get(row.id)
      if (row.source === 'load' || row === before) continue
      if (before && row.version <= before.version)
        journal.violate('7: a list shows outdated rows', `${this.label} ${row.id}`)
      this.#published.set(row.id, row)
    }
  }
}

function describeRows(rows: readonly Row[]): string {
  return rows
    .map(({id, version}) => id + version)
    .sort()
    .join(' ')
}
