package settings

import (
	"errors"
	"strings"

	"tercet.dev/tercet/engine/feature"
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
func CheckDeadLetterTopic(level uint32, g *Group) error {
	if DeadLetterTopic(g) != "" && !Parks(feature.RulesOf(level), g.Park) {
		return errors.New("deadLetterTopic cannot be combined with park: false")
	}
	return nil
}

// Parks reports whether a value of the setting park keeps dead letters.
func Parks(rules *feature.Rules, park Choice) bool {
	return park == On || park == Unset && rules.KeepsDeadLettersByDefault
}
