const query = new URLSearchParams(location.search)

export const threadId = query.get('chat')
/** Whether the page uses its framework alone. */
export const isDirect = query.has('direct')

/**
 * What each page gives the test, as `window.driver`.
 *
 * @typedef {object} Driver
 * @property {(text: string) => unknown} ask
 * @property {(approved: boolean) => unknown} approve
 * @property {() => unknown} regenerate
 * @property {() => unknown} stop
 * @property {() => unknown} [abort] The framework's own way to end a run, if `stop` is another.
 * @property {() => {messages: unknown[], isBusy: boolean, asksApproval: boolean, error?: string}} view
 */

/** The tool of the page. */
export const askCity = (runs, toolCallId) => (isDirect ? prompt('City') : runs.once(toolCallId, () => prompt('City')))
