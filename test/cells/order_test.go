//go:build integration

package cells

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"tercet.dev/tercet/server/wire"
)

// A receive can name any deployment, so its messages must not be overtaken from another cell.
func TestOrderedTopicMovesOnlyOnceEveryDeploymentIsDrained(t *testing.T) {
	root := start(t, 1, 1).at(0)
	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()
	for topic, settings := range map[string]string{"default": `,"deploymentId":"blue"`, "excluded": `,"excludeDeployments":["green"]`, "aside": ""} {
		root.publish(topic, "x", wire.HeaderKey, "k", wire.HeaderDeployment, "green")
		root.ok("PUT /v1/topics/"+topic+"/groups/g", `{"settings":{"ordered":true`+settings+`}}`)
		if topic == "aside" {
			root.ok("POST /v1/subscriptions", `{"topic":"aside","consumerGroup":"g","deploymentId":"blue","url":"`+endpoint.URL+`"}`)
			root.in.until("no backlog", func() error { return differs(root.group(topic, "g").Ready, 0) })
		} else {
			equal(t, topic, root.consume(topic, "g"), "")
		}
		root.refuses("precondition", "POST /v1/topics/"+topic+"/move", `{"cell":1}`)
		root.ok("POST /v1/topics/"+topic+"/purge", "")
		root.move(topic, 1)
	}
}
