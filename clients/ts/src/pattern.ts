/** Whether a pattern matches a topic. Between `:`, `*` matches one level, and a final `**` one or more. */
export function matches(pattern: string, topic: string): boolean {
  const filter = pattern.split(':')
  const levels = topic.split(':')
  const rest = filter.at(-1) === '**'
  if (rest ? levels.length < filter.length : levels.length !== filter.length) return false
  return filter.every((level, n) => level === '*' || level === levels[n] || (rest && n === filter.length - 1))
}
