package settings

import (
	"errors"
	"strings"
)

// DeadLetterTopicName is the name of the setting that DeadLetterTopic reads.
const DeadLetterTopicName = "deadLetterTopic"

// DeadLetterTopic returns the topic that gets a notice of each of a group's dead letters, or "" for none.
func DeadLetterTopic(g *Group) string {
	return strings.Join(g.Extra.Get(DeadLetterTopicName).Names, "")
}

// WithoutDeadLetterTopic returns g with that setting turned off.
func WithoutDeadLetterTopic(g Group) Group {
	g.Extra = g.Extra.with(DeadLetterTopicName, Value{})
	return g
}

// CheckDeadLetterTopic refuses a group's own settings if they promise notices and keep no dead letters.
func CheckDeadLetterTopic(g *Group) error {
	if !g.Park && DeadLetterTopic(g) != "" {
		return errors.New("deadLetterTopic needs park: true in the group's own settings")
	}
	return nil
}
