// A reporter for `node --test` that prints the line that `step` looks for, for each test that did not run.

export default async function* skips(events) {
  for await (const {type, data} of events) {
    const reason = (type === 'test:pass' || type === 'test:fail') && (data.skip ?? data.todo)
    if (reason) yield `SKIPPED ${data.name}: ${reason === true ? 'no reason given' : reason}\n`
  }
}
