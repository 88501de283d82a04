package clientcmd

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestDoctorNamesAHungHandler(t *testing.T) {
	c := wholeNode(t)
	const group = "/api/v3/topic/orders/consumer/g"
	receive := func(worker string) (m wire.Message) {
		req, _ := http.NewRequestWithContext(t.Context(), "POST", c.url+group, nil)
		req.Header = http.Header{"Accept": {wire.MediaNDJSON}, wire.HeaderVisibility: {"3600"}, wire.HeaderWait: {"1"},
			"Tercet-Worker": {worker}}
		req.Close = true
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if err := json.NewDecoder(res.Body).Decode(&m); err != nil {
			t.Fatal(err)
		}
		return m
	}
	change := func(method, path, body string) {
		if status, text := c.request(method, path, body); status >= 300 {
			t.Fatalf("%s: %d %s", path, status, text)
		}
	}
	for range 3 {
		c.must("send", "orders", "m")
	}
	retried, hung := receive("web-1/7"), receive("web-2/8")
	change("POST", "/v1/clock/advance", `{"seconds": 1200, "waitSeconds": 0}`)
	// Neither a lease extension nor the retry of an earlier message hides the handler.
	change("PATCH", group+"/lease/"+hung.ReceiptHandle, `{"visibilityTimeoutSeconds": 3600}`)
	change("PATCH", group+"/lease/"+retried.ReceiptHandle, `{"visibilityTimeoutSeconds": 0, "release": true}`)
	receive("web-1/7")
	receive("web-1/7")
	c.must("send", "orders", "m")

	_, out, _ := c.pipe("", "doctor")
	for _, want := range []string{hung.MessageID + " has been running for 20m", `on "127.0.0.1 (web-2/8)"`, "time limit"} {
		if !strings.Contains(out, want) || strings.Contains(out, "add consumers") {
			t.Fatalf("want %q, and no advice to add consumers:\n%s", want, out)
		}
	}
}
