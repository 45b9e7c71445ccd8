import {InvalidValueError} from '../basics/error.js'

/**
 * A schema from zod, valibot, arktype or a similar library. This interface is the part of Standard Schema
 * (https://standardschema.dev) that the client uses. The schema must validate synchronously, so that messages stay in
 * order.
 */
export interface Schema<Input = unknown, Output = Input> {
  readonly '~standard': {
    readonly version: 1
    readonly vendor: string
    readonly validate: (value: unknown) => SchemaResult<Output> | Promise<SchemaResult<Output>>
    readonly types?: {readonly input: Input; readonly output: Output} | undefined
  }
}

/** The result of a validation. */
export type SchemaResult<Output> =
  {readonly value: Output; readonly issues?: undefined} | {readonly issues: readonly {readonly message: string}[]}

/**
 * Validates a value, and returns it as the schema transforms it.
 *
 * @throws {InvalidValueError} The schema rejects the value.
 * @throws {TypeError} The schema is asynchronous.
 */
export function check<Output>(schema: Schema<unknown, Output>, topic: string, value: unknown): Output {
  const result = schema['~standard'].validate(value)
  if (result instanceof Promise) throw new TypeError(`the schema of ${topic} is asynchronous`)
  if (result.issues) throw new InvalidValueError(topic, result.issues)
  return result.value
}
