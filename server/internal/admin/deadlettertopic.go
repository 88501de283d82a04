package admin

import (
	"encoding/json"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire/preview"
)

// checkDeadLetterTopic checks a group's new deadLetterTopic. Notices copy payloads from one topic to another,
// so the token must be allowed to do the same.
func checkDeadLetterTopic(x *request.Context, target string) *errs.Error {
	const why = "deadLetterTopic copies messages, so it needs receive for the group's topic and publish for its own"
	_, from := preview.Of(x.Topic)
	switch _, to := preview.Of(target); {
	case !x.Principal.Allows(auth.Receive, x.Topic):
		return request.Forbidden(auth.Receive, x.Topic).WithHint(why)
	case !x.Principal.Allows(auth.Publish, target):
		return request.Forbidden(auth.Publish, target).WithHint(why)
	case target == x.Topic:
		return errs.New(errs.InvalidBody, "deadLetterTopic must differ from the group's own topic")
	case from != "" && from != to:
		return errs.New(errs.InvalidBody, "the deadLetterTopic of a preview's group must start with %s", from)
	}
	return nil
}

// refuseAtGateway names deadLetterTopic in the gateway's error, which is otherwise the same for any change of a group.
func refuseAtGateway(x *request.Context, change []byte) *errs.Error {
	var given struct{ DeadLetterTopic string }
	if x.Cluster == nil && json.Unmarshal(change, &given) == nil && given.DeadLetterTopic != "" {
		return x.NeedCluster(settings.DeadLetterTopicName)
	}
	return nil
}
