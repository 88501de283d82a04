package doctor

import (
	"encoding/json"
	"testing"
)

func TestEndpointProblemsHaveTheirTopic(t *testing.T) {
	f := new(Facts)
	if err := json.Unmarshal([]byte(`[{"topic":"a"},{"topic":"b*","state":{"state":"failing"}}]`), &f.Subscriptions); err != nil {
		t.Fatal(err)
	}
	got := withTopics(f, append(run(f, check{run: checkEndpoints}), Finding{Message: "other"}))
	if len(got) != 2 || got[0].Topic != "b*" || got[1].Topic != "" {
		t.Errorf("%+v", got)
	}
}
