/** Whether a pattern matches a topic. Colons separate levels: `*` matches one level, and a final `**` one or more. */
export function matches(pattern: string, topic: string): boolean {
  const filter = pattern.split(':')
  const levels = topic.split(':')
  const isOpenEnded = filter.at(-1) === '**'
  if (isOpenEnded ? levels.length < filter.length : levels.length !== filter.length) return false

  return filter.every((level, n) => level === '*' || level === levels[n] || (isOpenEnded && n === filter.length - 1))
}
