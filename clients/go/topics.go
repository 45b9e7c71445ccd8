package repl

import (
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"math"
	"time"
)

// TopicConfig has the settings of a new topic. Zero values come from the topic's policy, or else from the nodes.
type TopicConfig struct {
	MaxMessages *int // With new(0), the topic keeps no history.
	MaxBytes    int64
	MaxAge      time.Duration
	ExpireAfter time.Duration // The topic is deleted after this time without a publish.
}

type topicBody struct {
	Name               string    `json:"name"`
	Retention          retention `json:"retention,omitzero"`
	ExpireAfterSeconds float64   `json:"expireAfterSeconds,omitzero"`
}

type retention struct {
	MaxMessages   *int    `json:"maxMessages,omitzero"`
	MaxBytes      int64   `json:"maxBytes,omitzero"`
	MaxAgeSeconds float64 `json:"maxAgeSeconds,omitzero"`
}

// CreateTopic creates a topic. If it exists with other settings, the error is [ErrTopicExists].
func (c *Client) CreateTopic(ctx context.Context, name string, config TopicConfig) error {
	limits := retention{config.MaxMessages, config.MaxBytes, math.Ceil(config.MaxAge.Seconds())}
	body, err := json.Marshal(topicBody{name, limits, math.Ceil(config.ExpireAfter.Seconds())})
	if err = cmp.Or(checkName(name), err); err == nil {
		_, err = c.fetchTopic(ctx, request{"POST", "/topics", "application/json", body})
	}
	return err
}

func (c *Client) fetchTopic(ctx context.Context, r request) (topic topicBody, err error) {
	err = c.run(ctx, time.Now(), func(o *operation) *Error {
		return o.fetch(r, &topic, func() bool { return topic.Retention.MaxMessages != nil })
	})
	return topic, err
}

// DeleteTopic deletes a topic with its messages. If the token sees no such topic, the error is [ErrTopicNotFound].
func (c *Client) DeleteTopic(ctx context.Context, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	mayBeDeleted := false
	err := c.run(ctx, time.Now(), func(o *operation) *Error {
		failure := o.fetch(request{method: "DELETE", target: topicPath(name)}, nil, nil)
		mayBeDeleted = mayBeDeleted || failure != nil && failure.mayHaveTakenEffect()
		return failure
	})
	if mayBeDeleted && errors.Is(err, ErrTopicNotFound) {
		return nil
	}
	return err
}
