/** Methods that go through a whole array. */
const LINEAR_METHODS = [
  'slice',
  'concat',
  'map',
  'filter',
  'sort',
  'toSorted',
  'with',
  'splice',
  'indexOf',
  'findIndex',
] as const

/** Iterators, which loops, spreading, `Array.from` and constructors use. */
const ITERATORS = [[].values(), new Map().entries(), new Set().values()].map(
  (one) => Object.getPrototypeOf(one) as object,
)

/** Runs `run`, and throws as soon as arrays, maps and sets have visited or appended more than `max` elements. */
export function assertMaxIterations(max: number, run: () => void): void {
  let iterations = 0
  const undo: (() => void)[] = []
  const count = (target: object, name: string, cost: (self: unknown[]) => number): void => {
    const original = Reflect.get(target, name) as (...values: unknown[]) => unknown
    const replace = (value: unknown): unknown =>
      Object.defineProperty(target, name, {value, configurable: true, writable: true})
    replace(function (this: unknown[], ...values: unknown[]): unknown {
      iterations += cost(this)
      if (iterations > max) throw new Error(`more than ${max} iterations`)
      return Reflect.apply(original, this, values)
    })
    undo.push(() => replace(original))
  }
  for (const name of LINEAR_METHODS) count(Array.prototype, name, ({length}) => length)
  count(Array.prototype, 'push', () => 1)
  for (const iterator of ITERATORS) count(iterator, 'next', () => 1)
  try {
    run()
  } finally {
    for (let n = undo.length - 1; n >= 0; n--) undo[n]?.()
  }
}
