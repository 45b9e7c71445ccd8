// The names that the simulated application uses.

/** How many messages a topic keeps. The others keep all. */
export const RETENTION: Readonly<Record<string, number>> = {few: 2, none: 0}

/** The user may always read these, and publish to them. */
export const OPEN_TOPICS = ['chat', 'jobs', 'news:1', 'news:2', 'few', 'none']
export const OPEN_PATTERN = 'news:*'
export const LOBBY = 'lobby'
export const ROWS_TOPIC = 'rows'

/** The user gains and loses access to these. Like the lobby, they have presence. */
export const ROOMS = ['room:1', 'room:2', 'room:3', 'room:4', 'room:5']

/** The users whose presence the user may see. */
export const FRIENDS = ['bob', 'cy', 'di']

/** No token allows this topic, this pattern, or this user's presence. */
export const FORBIDDEN_TOPIC = 'secret'
export const FORBIDDEN_PATTERN = 'vault:*'
export const FORBIDDEN_USER = 'eve'

/** The firewall rejects every request that contains this word, as a topic or in a message. */
export const BLOCKED = 'blocked'

/** Only this user has access to it. */
export function inboxOf(user: string): string {
  return `inbox:${user}`
}

export function isPattern(name: string): boolean {
  return name.endsWith('*')
}

/** The part of a topic or pattern that some permissions allow. A node narrows a pattern without saying so. */
export function narrow(name: string, allowed: readonly string[]): string[] {
  return includes(allowed, name) ? [name] : allowed.filter((one) => includes([name], one))
}

/** Whether one of some topics and patterns includes a name. The model has wildcards only in the last level. */
export function includes(names: readonly string[], name: string): boolean {
  return names.some((one) => (isPattern(one) ? name.startsWith(one.slice(0, one.indexOf('*'))) : one === name))
}
