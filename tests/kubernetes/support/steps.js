import {STEP_TIMEOUT_MS} from './operator.js'

/** Returns a function that runs a subtest. Each step builds on the last, so a failed one ends the test. */
export function stepsOf(t, operator) {
  return async (name, run) => {
    let hasPassed = false
    await t.test(name, {timeout: STEP_TIMEOUT_MS}, async (t) => {
      await run(t)
      hasPassed = true
    })
    if (hasPassed) return

    const state = await operator.run(`kubectl get pods,pvc --output wide
      for pod in $(kubectl get pods --output name); do kubectl logs --prefix --tail 30 "$pod" || true; done`)
    throw new Error(`the step “${name}” has failed:\n${state}`)
  }
}
