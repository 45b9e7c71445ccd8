package repl

import "context"

// gapTopicsMax is the most topics that a gap names. With so many, there may be more.
const gapTopicsMax = 100

// A gapFilter decides which gaps of a subscription the application hears of.
type gapFilter struct {
	client *Client

	// begunTopics has the topics with a message so far, during the replay from Earliest. At other times it is nil.
	begunTopics map[string]bool
}

func (f *gapFilter) beginReplay() {
	f.begunTopics = map[string]bool{}
}

func (f *gapFilter) endReplay() {
	f.begunTopics = nil
}

func (f *gapFilter) isReplaying() bool {
	return f.begunTopics != nil
}

func (f *gapFilter) noteMessage(topic string) {
	if f.isReplaying() {
		f.begunTopics[topic] = true
	}
}

// isLoss reports whether the application has missed messages that it could expect.
func (f *gapFilter) isLoss(ctx context.Context, gap *GapError) bool {
	// Earliest asks for the oldest message that is kept, so nothing is missing before a topic's first message.
	if gap.Reason == "retention" && f.isReplaying() && !f.mayConcernBegunTopic(gap) {
		return false
	}
	if gap.Reason == "epoch" || !gap.namesAllTopics() {
		return true
	}

	// Nothing is lost if the broker confirms that the topics keep no messages.
	for _, name := range gap.Topics {
		topic, err := f.client.getTopic(ctx, name)
		if err != nil || *topic.Retention.MaxMessages > 0 {
			return true
		}
	}
	return false
}

// mayConcernBegunTopic reports whether a gap may lie after a message of the same topic that the replay has delivered.
func (f *gapFilter) mayConcernBegunTopic(gap *GapError) bool {
	if !gap.namesAllTopics() {
		return len(f.begunTopics) > 0
	}

	for _, name := range gap.Topics {
		if f.begunTopics[name] {
			return true
		}
	}
	return false
}

func (e *GapError) namesAllTopics() bool {
	return len(e.Topics) > 0 && len(e.Topics) < gapTopicsMax
}
