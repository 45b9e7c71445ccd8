import {UnavailableError} from '../basics/error.js'

/** A place in a topic's order, for consecutive publishes of one sender. The sender keeps those in order itself. */
export interface Slot {
  /** Resolves when the earlier publishes to the topic have their results. It is unset once they have. */
  earlier: Promise<void> | undefined
  /** Records that one of the slot's publishes has its result. */
  leave(): void
}

/** Adds a publish to the end of a topic's order. `sender` identifies a queue, or a single call of `publishAll`. */
export type TakeSlot = (topic: string, sender: object) => Slot

interface OpenSlot extends Slot {
  readonly sender: object
  /** Is called when this slot and all earlier ones are over. The next slot sets it. */
  onOver?: () => void
  publishes: number
}

/** Keeps the publishes to each topic in the order of their calls, although a client has several senders. */
export function createTopicOrder(): TakeSlot {
  const lastSlots = new Map<string, OpenSlot>()

  const open = (topic: string, sender: object): OpenSlot => {
    const endIfOver = (): void => {
      if (slot.publishes > 0 || slot.earlier) return
      if (lastSlots.get(topic) === slot) lastSlots.delete(topic)
      slot.onOver?.()
    }

    const last = lastSlots.get(topic)
    const slot: OpenSlot = {
      sender,
      publishes: 0,
      earlier:
        last &&
        new Promise<void>((resolve) => (last.onOver = resolve)).then(() => {
          slot.earlier = undefined
          endIfOver()
        }),
      leave() {
        slot.publishes--
        endIfOver()
      },
    }
    lastSlots.set(topic, slot)
    return slot
  }

  return (topic, sender) => {
    const last = lastSlots.get(topic)
    const slot = last?.sender === sender ? last : open(topic, sender)
    slot.publishes++
    return slot
  }
}

export function slotTimeout(): UnavailableError {
  return new UnavailableError('timeout', 'an earlier publish to the topic has no result yet')
}
