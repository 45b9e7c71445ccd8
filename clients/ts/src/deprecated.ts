import type {ExplicitTopics, SelectedTopics} from './client.js'
import type {UnavailableCode} from './error.js'
import type {ApiResponse} from './http.js'
import type {SchemalessOptions} from './options.js'
import type {StartPosition} from './selection.js'
import type {TopicSelection} from './subscription.js'
import type {RequestOptions} from './topics.js'

/** @deprecated Renamed to {@link ApiResponse}. */
export type Answer = ApiResponse

/** @deprecated Renamed to {@link RequestOptions}. */
export type AskOptions = RequestOptions

/** @deprecated Renamed to {@link StartPosition}. */
export type From = StartPosition

/** @deprecated Renamed to {@link ExplicitTopics}. */
export type ListedIn<S> = ExplicitTopics<S>

/** @deprecated Renamed to {@link SelectedTopics}. */
export type NamedIn<S> = SelectedTopics<S>

/** @deprecated Renamed to {@link SchemalessOptions}. */
export type PlainOptions = SchemalessOptions

/** @deprecated Renamed to {@link UnavailableCode}. */
export type Trouble = UnavailableCode

/** @deprecated Renamed to {@link TopicSelection}. */
export type Wanted<Name extends string = string, Pattern extends string = string> = TopicSelection<Name, Pattern>
