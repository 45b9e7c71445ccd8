import {randomKey} from '../basics/random.js'
import {onAbort} from '../basics/signal.js'
import {createHub} from './hub.js'
import {requestLock, tabLock} from './locks.js'
import type {ToHub, ToTab} from './protocol.js'
import type {HubTransport} from './remote.js'
import {VERSION} from './version.js'

/** How a tab finds the hub: the worker or tab that owns the shared stream. */
export interface LinkOptions {
  /** Without a name, the tab runs a hub for itself. */
  readonly name: string | undefined
  readonly worker: ((name: string) => SharedWorker) | undefined
  /** Aborts when the tab leaves the hub. */
  readonly closed: AbortSignal
}

/** How often a tab pings its hub. */
const HEARTBEAT_MS = 2_500

/** Consecutive unanswered pings after which the hub counts as gone. A single reply may merely be delayed. */
const UNANSWERED_MAX = 2

/** Broadcast by a new hub, so that the tabs connect to it. */
const HUB_STARTED = 'anybody'

/** Messages on the channel of all tabs. */
type ChannelMessage =
  {readonly to: string; readonly message: ToTab} | {readonly from: string; readonly message: ToHub} | typeof HUB_STARTED

/**
 * Connects a tab to a hub: in a shared worker, or else in the tab that holds a lock. When that tab is closed or frozen,
 * the next one in the queue takes over.
 *
 * Workers and tabs can also stop without notice. So a tab whose hub doesn't reply starts a new session: with a new
 * worker, or by taking the lock away from the tab that has it. A tab that is frozen or put into the back/forward cache
 * ends its session, and starts another when it is back. In each session, subscriptions resume from their own cursors.
 *
 * Browsers forbid locks and channels in a page that may not use storage, such as a sandboxed frame. Such a tab runs a
 * hub for itself.
 */
export function connectToHub(remote: HubTransport, {name, worker, closed}: LinkOptions): void {
  let session = new AbortController()
  let canShare = true

  const stop = (): void => {
    session.abort()
    remote.attach(() => {})
  }

  const start = async (steal = false): Promise<void> => {
    stop()
    session = new AbortController()
    const {signal} = session
    const tab = randomKey()

    // The hub waits for this lock to learn that the tab is gone.
    const hasLock = await holdLock(tabLock(tab), signal)
    if (signal.aborted) return
    if (!name || !hasLock || !canShare) return linkOwnHub(tab, signal)

    const timer = setInterval(() => {
      const unanswered = remote.ping()
      if (unanswered < UNANSWERED_MAX) return

      const steal = !worker
      // A worker may fail to start without an error. If it has never replied, fall back to a hub in a tab.
      if (!remote.hub) worker = undefined
      void start(steal)
    }, HEARTBEAT_MS)
    void aborted(signal).then(() => clearInterval(timer))

    try {
      if (worker) return linkWorker(tab, worker(name), signal)
    } catch {
      // The worker's script is cross-origin, or a content security policy forbids it. Let a tab own the stream instead.
      worker = undefined
    }

    try {
      linkTabs(name, tab, steal, signal)
    } catch {
      stopSharing()
    }
  }

  const stopSharing = (): void => {
    canShare = false
    void start()
  }

  const startIfStopped = (): void => {
    if (session.signal.aborted) void start()
  }

  const linkWorker = (tab: string, shared: SharedWorker, signal: AbortSignal): void => {
    const {port} = shared
    const abandonWorker = (): void => {
      worker = undefined
      if (!signal.aborted) void start()
    }
    shared.onerror = abandonWorker
    port.onmessage = ({data}: MessageEvent<ToTab>) => {
      // During a deployment, the URL of the worker's script may serve another release.
      const isOtherRelease = data.kind === 'mismatch' || (data.kind === 'welcome' && data.version !== VERSION)
      if (isOtherRelease) abandonWorker()
      else remote.receive(data)
    }
    void aborted(signal).then(() => port.close())
    remote.attach((message) => port.postMessage({from: tab, message}))
  }

  const linkTabs = (name: string, tab: string, steal: boolean, signal: AbortSignal): void => {
    const channel = new BroadcastChannel(name)
    const post = (message: ToHub): void => channel.postMessage({from: tab, message} satisfies ChannelMessage)
    channel.onmessage = ({data}: MessageEvent<ChannelMessage>) => {
      if (data === HUB_STARTED) remote.attach(post)
      else if ('to' in data && data.to === tab) remote.receive(data.message)
    }
    void aborted(signal).then(() => channel.close())

    const request = requestLock(name, steal ? {steal} : {signal}, () => runHub(name, signal))
    request.catch((error: Error) => {
      if (signal.aborted) return
      const isStolen = error.name === 'AbortError'
      if (isStolen) void start()
      else stopSharing()
    })
    remote.attach(post)
  }

  /** Messages are passed in microtasks, since neither side expects a reply during its own call. */
  const linkOwnHub = (tab: string, signal: AbortSignal): void => {
    const later = (deliver: () => void): void => queueMicrotask(() => signal.aborted || deliver())
    const hub = createHub((_, message) => later(() => remote.receive(message)))
    onAbort(signal, hub.close)
    remote.attach((message) => later(() => hub.receive(tab, message)))
  }

  // Server runtimes may lack this function.
  const {addEventListener} = globalThis as Partial<typeof globalThis>
  // `freeze` and `resume` don't bubble to the window, but are captured there.
  const options = {capture: true, signal: closed}
  for (const event of ['freeze', 'pagehide']) addEventListener?.(event, stop, options)
  for (const event of ['resume', 'pageshow']) addEventListener?.(event, startIfStopped, options)

  onAbort(closed, stop)
  void start()
}

/** Runs a hub in this tab until the signal aborts. */
async function runHub(name: string, signal: AbortSignal): Promise<void> {
  // The hub needs its own channel object to hear this tab, since a channel doesn't receive its own messages.
  const channel = new BroadcastChannel(name)
  const hub = createHub((to, message) => channel.postMessage({to, message} satisfies ChannelMessage))
  channel.onmessage = ({data}: MessageEvent<ChannelMessage>) => {
    if (data !== HUB_STARTED && 'from' in data) hub.receive(data.from, data.message)
  }
  channel.postMessage(HUB_STARTED satisfies ChannelMessage)

  await aborted(signal)
  hub.close()
  channel.close()
}

/** Holds a lock until the signal aborts. Resolves once the lock is held, or with `false` if the browser forbids it. */
function holdLock(name: string, signal: AbortSignal): Promise<boolean> {
  return new Promise((resolve) => {
    const hold = (): Promise<void> => {
      resolve(true)
      return aborted(signal)
    }
    requestLock(name, {}, hold).catch(() => resolve(false))
  })
}

function aborted(signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) resolve()
    onAbort(signal, () => resolve())
  })
}
