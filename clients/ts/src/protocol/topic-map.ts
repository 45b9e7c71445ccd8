import {matches} from './pattern.js'
import type {Schema} from './schema.js'

/** Maps each topic name or pattern (such as `orders:*`) to the type of its message values, or to a schema for them. */
export type TopicMap = Record<string, unknown>

/** The topic names that a `TopicMap` key (a name or a pattern) matches, approximated as a string type. */
export type NamesOf<Key extends string> = Key extends `${infer Head}:**`
  ? `${Head}:${string}`
  : Key extends '*' | '**'
    ? string
    : Key extends `*:${infer Tail}`
      ? `${string}:${NamesOf<Tail>}`
      : Key extends `${infer Head}:*:${infer Tail}`
        ? `${Head}:${string}:${NamesOf<Tail>}`
        : Key extends `${infer Head}:*`
          ? `${Head}:${string}`
          : Key

/** The topic names that a `TopicMap` allows. */
export type TopicOf<Map extends TopicMap> = {[Key in keyof Map & string]: NamesOf<Key>}[keyof Map & string]

/** The keys of a `TopicMap` that are patterns. */
export type PatternOf<Map extends TopicMap> = string extends keyof Map
  ? string
  : Extract<keyof Map & string, '*' | '**' | `${string}*${string}`>

/**
 * A topic's entry in a `TopicMap`: the entry with the topic's exact name or, if there is none, the entries whose
 * patterns match the name.
 */
export type EntryOf<Map extends TopicMap, Name extends string> = Name extends keyof Map
  ? Map[Name]
  : {[Key in keyof Map & string]: Name extends NamesOf<Key> ? Map[Key] : never}[keyof Map & string]

/** The values that subscribers of a topic receive. */
export type ValueOf<Map extends TopicMap, Name extends string> =
  EntryOf<Map, Name> extends infer Found ? (Found extends Schema<infer _, infer Output> ? Output : Found) : never

/** The values that may be published to a topic. */
export type InputOf<Map extends TopicMap, Name extends string> =
  EntryOf<Map, Name> extends infer Found ? (Found extends Schema<infer Input, infer _> ? Input : Found) : never

/** Schemas by topic or pattern. Values of other topics are not checked. */
export type Schemas = Readonly<Record<string, Schema>>

/** The {@link TopicMap} that is derived from the schemas in a client's `topics` option. */
export type MapOf<SchemaMap extends Schemas> = {[Key in keyof SchemaMap]: SchemaMap[Key]}

/** The schema of a topic: by its exact name, else the first pattern that matches. */
export function schemaOf(schemas: Schemas | undefined, topic: string): Schema | undefined {
  if (!schemas) return undefined
  const key = Object.hasOwn(schemas, topic) ? topic : Object.keys(schemas).find((pattern) => matches(pattern, topic))
  return key ? schemas[key] : undefined
}
