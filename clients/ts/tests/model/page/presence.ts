import type {Member, Presence, Subscription, UserStatus} from '../../../src/index.js'
import type {Page} from './page.js'
import {Watch} from './watch.js'

/** Watches a topic's members. No join may be reported twice, and the list must end up like the broker's. */
export class MembersWatch extends Watch {
  protected readonly subscription: Presence
  readonly #topic: string
  readonly #joins = new Set<string>()
  #shown: string | undefined

  constructor(page: Page, topic: string) {
    super(page, 'watch members', [topic])
    this.#topic = topic
    this.subscription = page.client.presence(topic, {
      onChange: (members) => {
        this.#shown = describeMembers([...members.values()])
        this.record('members', this.#shown)
        this.markStarted()
      },
      onJoin: (member) => this.#onJoin(describeMembers([member])),
      onError: this.onError,
    })
  }

  protected missing(): string | undefined {
    const actual = describeMembers(this.page.world.broker.presence.members(this.#topic))
    return this.#shown === actual ? undefined : `lacks the members [${actual}]`
  }

  #onJoin(member: string): void {
    if (this.#joins.has(member)) this.page.world.journal.violate('1: presence is wrong or repeated', this.label)
    this.#joins.add(member)
  }
}

/** Watches a user's status. Each report must be a change, and the last one must be the broker's. */
export class StatusWatch extends Watch {
  protected readonly subscription: Subscription
  readonly #user: string
  #shown: string | undefined

  constructor(page: Page, user: string) {
    super(page, 'watch status', [user])
    this.#user = user
    this.subscription = page.client.status(user, (status) => this.#onChange(describeStatus(status)), {
      onError: this.onError,
    })
  }

  protected missing(): string | undefined {
    const actual = describeStatus(this.page.world.broker.presence.status(this.#user))
    return this.#shown === actual ? undefined : `lacks the status ${actual}`
  }

  #onChange(status: string): void {
    this.record('status', status)
    this.markStarted()
    if (status === this.#shown) this.page.world.journal.violate('1: presence is wrong or repeated', this.label)
    this.#shown = status
  }
}

function describeMembers(members: readonly Member[]): string {
  return members
    .map(({id, since}) => `${id} since ${since}`)
    .sort()
    .join(', ')
}

function describeStatus({online, since}: UserStatus): string {
  return online ? `online since ${since}` : 'offline'
}
