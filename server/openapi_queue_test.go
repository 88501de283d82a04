package server

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"mime"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

type jsonObject = map[string]any

// queueSpec sends the requests that the served OpenAPI document describes below /api/v3, and checks the responses against it.
type queueSpec struct {
	t          *testing.T
	base       string
	document   jsonObject
	operations map[string]queueOperation
	// seen has each "OPERATION STATUS MEDIA-TYPE" that occurred.
	seen map[string]bool
}

type queueOperation struct {
	method, path string
	// headers has the schema of each request header.
	headers, body, responses jsonObject
}

func newQueueSpec(t *testing.T) *queueSpec {
	_, base := start(t, Options{Backend: newNode(t)})
	s := &queueSpec{t: t, base: base, operations: map[string]queueOperation{}, seen: map[string]bool{}}
	manager{t, base}.do(200, "GET", "/v1/openapi.json", "", &s.document)
	for path, item := range s.at(s.document, "paths") {
		for method := range s.at(item) {
			if method == "parameters" || !strings.HasPrefix(path, topicPrefix) {
				continue
			}
			o := s.at(item, method)
			op := queueOperation{strings.ToUpper(method), path, jsonObject{}, s.at(o, "requestBody", "content"), s.at(o, "responses")}
			own, _ := o["parameters"].([]any)
			for _, p := range slices.Concat(own, s.at(item)["parameters"].([]any)) {
				if p := s.at(p); p["in"] == "header" {
					op.headers[p["name"].(string)] = p["schema"]
				}
			}
			s.operations[o["operationId"].(string)] = op
		}
	}
	return s
}

// at descends into a part of the document and follows references. It returns nil if there is no such object.
func (s *queueSpec) at(v any, keys ...string) jsonObject {
	object, _ := v.(jsonObject)
	if ref, ok := object["$ref"].(string); ok {
		object = s.at(s.document, strings.Split(ref, "/")[1:]...)
	}
	if len(keys) == 0 {
		return object
	}
	return s.at(object[keys[0]], keys[1:]...)
}

// validate checks a value against the keywords of JSON Schema that the document uses. Unlike JSON Schema, it refuses an undescribed
// property.
func (s *queueSpec) validate(schemaOrRef, value any) error {
	schema := s.at(schemaOrRef)
	if options, ok := schema["anyOf"].([]any); ok {
		if !slices.ContainsFunc(options, func(option any) bool { return s.validate(option, value) == nil }) {
			return fmt.Errorf("%v matches no alternative", value)
		}
		return nil
	}
	kind, valid := "null", true
	var problems []error
	switch v := value.(type) {
	case bool:
		kind = "boolean"
	case float64:
		low, _ := schema["minimum"].(float64)
		high, _ := schema["maximum"].(float64)
		kind, valid = "integer", v == math.Trunc(v) && v >= low && v <= cmp.Or(high, math.Inf(1))
	case string:
		pattern, _ := schema["pattern"].(string)
		_, notTime := time.Parse(time.RFC3339, v)
		_, notBase64 := base64.StdEncoding.DecodeString(v)
		kind = "string"
		valid = regexp.MustCompile(pattern).MatchString(v) && (schema["format"] != "date-time" || notTime == nil) &&
			(schema["contentEncoding"] != "base64" || notBase64 == nil)
	case []any:
		kind = "array"
		for _, item := range v {
			problems = append(problems, s.validate(schema["items"], item))
		}
	case jsonObject:
		kind = "object"
		required, _ := schema["required"].([]any)
		valid = !slices.ContainsFunc(required, func(name any) bool { _, ok := v[name.(string)]; return !ok })
		for name, member := range v {
			property := s.at(schema, "properties", name)
			if property == nil {
				property = s.at(schema, "additionalProperties")
			}
			if err := s.validate(property, member); err != nil {
				problems = append(problems, fmt.Errorf("%s: %w", name, err))
			}
		}
	}
	if enum, ok := schema["enum"].([]any); !valid || schema["type"] != kind || ok && !slices.Contains(enum, value) {
		return fmt.Errorf("%v does not match %v", value, schema)
	}
	return errors.Join(problems...)
}

func (s *queueSpec) validateJSON(schema any, text []byte) error {
	var value any
	if err := json.Unmarshal(text, &value); err != nil {
		return err
	}
	return s.validate(schema, value)
}

func (s *queueSpec) validateHeader(schema any, value string) error {
	if s.at(schema)["type"] == "integer" {
		return s.validateJSON(schema, []byte(value))
	}
	return s.validate(schema, value)
}

var (
	pathVariable = regexp.MustCompile(`\{\w+\}`)
	quotedCode   = regexp.MustCompile("`(\\w+)`")
)

// request calls an operation. target has the values of the path's variables, separated by spaces.
func (s *queueSpec) request(id, target, body string, headers ...string) reply {
	s.t.Helper()
	op, values := s.operations[id], strings.Fields(target)
	path := pathVariable.ReplaceAllStringFunc(op.path, func(string) (value string) {
		value, values = values[0], values[1:]
		return value
	})
	return call(s.t, op.method, s.base+path, []byte(body), headers...)
}

func describedHeader(name string) bool {
	if name == wire.HeaderRole { // every response has it, so the document's introduction describes it
		return false
	}
	return strings.HasPrefix(name, "Vqs-") || strings.HasPrefix(name, "Tercet-") || name == "Retry-After"
}

// do calls an operation and checks the response, and also the request if it succeeds.
func (s *queueSpec) do(status int, id, target, body string, headers ...string) reply {
	s.t.Helper()
	check := func(what string, err error) {
		s.t.Helper()
		if err != nil {
			s.t.Errorf("%s %d: %s: %v", id, status, what, err)
		}
	}
	op, r := s.operations[id], s.request(id, target, body, headers...)
	expect(s.t, r, status, "")
	response := s.at(op.responses, strconv.Itoa(status))
	if response == nil {
		s.t.Fatalf("%s does not describe the status %d", id, status)
	}
	if status < 300 {
		for pair := range slices.Chunk(headers, 2) {
			if describedHeader(pair[0]) {
				check(pair[0], s.validateHeader(op.headers[pair[0]], pair[1]))
			}
		}
		if schema := s.at(op.body, wire.MediaJSON, "schema"); schema["type"] != nil { // a send takes any body
			check("request body", s.validateJSON(schema, []byte(body)))
		}
	} else if !strings.Contains(response["description"].(string), "`"+r.code()+"`") {
		s.t.Errorf("%s %d does not name the code %s", id, status, r.code())
	}
	for name := range r.header {
		if describedHeader(name) {
			check(name, s.validateHeader(s.at(response, "headers", name, "schema"), r.header.Get(name)))
		}
	}
	media, _, _ := mime.ParseMediaType(r.header.Get("Content-Type"))
	s.seen[fmt.Sprintf("%s %d %s", id, status, media)] = true
	switch schema := s.at(response, "content", media, "schema"); {
	case status == http.StatusNoContent:
	case schema == nil:
		s.t.Errorf("%s %d does not describe the media type %q", id, status, media)
	case media == wire.MediaJSON:
		check("body", s.validateJSON(schema, r.body))
	case media == wire.MediaNDJSON:
		for line := range bytes.Lines(r.body) {
			check("line", s.validateJSON(schema, line))
		}
	case strings.HasPrefix(id, "receive"):
		head := jsonObject{}
		for _, m := range partHeaderLine.FindAllSubmatch(r.body, -1) {
			head[string(m[1])] = string(m[2])
		}
		check("part headers", s.validate(s.at(s.document, "components", "schemas", "MessageHeaders"), head))
	}
	return r
}

// partHeaderLine matches the protocol's headers in a part or a frame.
var partHeaderLine = regexp.MustCompile(`(Content-Type|Vqs-[\w-]+): ([^\r\n]*)`)

func (s *queueSpec) send(topic string, headers ...string) string {
	s.t.Helper()
	return s.do(201, "send", topic, "hello", headers...).header.Get(wire.HeaderMessageID)
}

// lease receives one message of a topic and returns the target of its lease.
func (s *queueSpec) lease(topic string) string {
	s.t.Helper()
	var m wire.Message
	if err := json.Unmarshal(s.do(200, "receive", topic+" g", "", "Accept", wire.MediaNDJSON).body, &m); err != nil {
		s.t.Fatal(err)
	}
	return topic + " g " + m.ReceiptHandle
}

// TestOpenAPIQueue provokes every response that the document lists for the queue protocol, in every format.
func TestOpenAPIQueue(t *testing.T) {
	s := newQueueSpec(t)
	m := manager{t, s.base}
	ndjson := []string{"Accept", wire.MediaNDJSON}

	frames := string(wire.AppendFrame(wire.AppendFrame(nil, nil, []byte("a")), []byte("vqs-delay-seconds: x\n"), nil))
	s.send("sent", wire.HeaderRetention, "60", wire.HeaderDelay, "60", wire.HeaderDeployment, "d", wire.HeaderDurability, "in-sync", wire.HeaderKey, "k")
	for range 2 {
		s.send("sent", wire.HeaderHoldGroup, "g", wire.HeaderHoldVisibility, "5", wire.HeaderIdempotencyKey, "held")
	}
	s.do(200, "sendBatch", "sent", frames, "Content-Type", wire.MediaBatch)
	s.do(200, "sendBatch", "sent", "--b\r\n\r\na\r\n--b--", "Content-Type", "multipart/mixed; boundary=b", "Accept", wire.MediaBatch)
	s.do(400, "send", "a.b", "")
	s.do(400, "sendBatch", "sent", "\x09", "Content-Type", wire.MediaBatch)
	call(t, "PUT", s.base+"/v1/topics/full", []byte(`{"depthMax":1,"messageBytesMax":5}`))
	s.do(413, "send", "full", "too long")
	s.send("full")
	s.do(429, "send", "full", "a")
	s.do(429, "sendBatch", "full", frames, "Content-Type", wire.MediaBatch)

	for _, media := range []string{wire.MediaNDJSON, wire.MediaMultipart, wire.MediaBatch, wire.MediaJSON} {
		s.do(200, "receiveByID", "received g "+s.send("received", "X-Note", "n"), "", "Accept", media)
		s.send("received")
		handoff := s.lease("received")
		s.do(200, "changeVisibility", handoff, `{"visibilityTimeoutSeconds":0}`, wire.HeaderHandoff, "1")
		s.do(200, "receive", "received g", "", "Accept", media, wire.HeaderMaxMessages, "10", wire.HeaderWait, "1")
	}
	s.do(204, "receive", "received g", "", ndjson...)
	s.do(400, "receive", "received g", "")
	id := s.send("received", wire.HeaderIdempotencyKey, "k")
	s.do(400, "receiveByID", "received g "+id, "")
	s.do(429, "receive", "received g", "", append(ndjson, wire.HeaderMaxConcurrency, "1")...)
	s.do(429, "receiveByID", "received g "+id, "", append(ndjson, wire.HeaderMaxConcurrency, "1")...)
	s.do(404, "receiveByID", "sent g "+id, "", ndjson...)
	s.do(409, "receiveByID", "received g "+s.send("received", wire.HeaderIdempotencyKey, "k"), "", ndjson...)
	lease := s.lease("received")
	s.do(409, "receiveByID", "received g "+id, "", ndjson...)
	s.do(204, "acknowledge", lease, "")
	s.do(410, "receiveByID", "received g "+id, "", ndjson...)
	s.do(404, "acknowledge", lease, "")
	s.do(400, "acknowledge", "received g nonsense", "")

	for _, op := range []string{"changeVisibility", "changeVisibilityAlias"} {
		s.send(op, wire.HeaderRetention, "600")
		lease := s.lease(op)
		s.do(200, op, lease, `{"visibilityTimeoutSeconds":100}`)
		s.do(400, op, lease, `{"visibilityTimeoutSeconds":3600}`)
		s.do(200, op, lease, `{"visibilityTimeoutSeconds":0,"release":true,"reason":"busy"}`)
		s.do(409, op, lease, `{"visibilityTimeoutSeconds":1}`)
		s.do(409, "acknowledge", lease, "")
		lease = s.lease(op)
		handles := `"receiptHandles":["nonsense","` + strings.Fields(lease)[2] + `"]`
		s.do(200, "changeVisibilityBatch", lease, `{`+handles+`,"visibilityTimeoutSeconds":100}`)
		s.do(400, "changeVisibilityBatch", lease, `{`+handles+`}`)
		s.do(200, "acknowledgeBatch", lease, `{`+handles+`}`)
		s.do(400, "acknowledgeBatch", lease, `{"receiptHandles":[]}`)
		s.do(404, op, lease, `{"visibilityTimeoutSeconds":1}`)
	}

	s.send("coalesced", wire.HeaderConcurrencyKey, "k")
	lease = s.lease("coalesced")
	s.send("coalesced", wire.HeaderConcurrencyKey, "k")
	s.do(204, "receive", "coalesced g", "", ndjson...)
	s.do(409, "acknowledge", lease, "")
	s.do(204, "acknowledge", lease, "", wire.HeaderIfCoalesced, "1")
	m.do(200, "POST", "/v1/topics/coalesced/pause", "", nil)
	s.do(409, "receiveByID", "coalesced g "+s.send("coalesced"), "", ndjson...)

	s.seen["send 202 "+wire.MediaJSON] = true // needs two regions
	for id, op := range s.operations {
		for status := range op.responses {
			if status == "default" {
				continue
			}
			response := s.at(op.responses, status)
			formats := slices.Collect(maps.Keys(s.at(response, "content")))
			if len(formats) == 0 {
				formats = []string{""}
			}
			for _, media := range formats {
				if key := id + " " + status + " " + media; !s.seen[key] {
					t.Errorf("the test does not provoke %s", key)
				}
			}
			for _, name := range quotedCode.FindAllStringSubmatch(response["description"].(string), -1) {
				if code, ok := errs.ByName(name[1]); !ok || strconv.Itoa(request.Status(errs.Of(code), strings.HasPrefix(id, "send"))) != status {
					t.Errorf("%s: %s is not an error code with the status %s", id, name[1], status)
				}
			}
		}
	}

	for _, wrong := range []string{`{}`, `{"messageId":1}`, `{"messageId":"a","more":1}`} {
		if s.validateJSON(s.at(s.document, "components", "schemas", "Sent"), []byte(wrong)) == nil {
			t.Errorf("%s passes validation", wrong)
		}
	}
}

// TestOpenAPIQueueHeaders checks that the document has every header of the protocol, and the ranges that the server enforces.
func TestOpenAPIQueueHeaders(t *testing.T) {
	s := newQueueSpec(t)
	files, _ := filepath.Glob("wire/*.go")
	var source []byte
	for _, file := range files {
		if text, _ := os.ReadFile(file); !strings.HasSuffix(file, "_test.go") {
			source = append(source, text...)
		}
	}
	names := regexp.MustCompile(`Header\w+ += "((?:Vqs|Tercet)-[\w-]+)"`).FindAllSubmatch(source, -1)
	if len(names) < 20 {
		t.Errorf("found only %d headers", len(names))
	}
	for _, name := range names {
		if !regexp.MustCompile(`(?m)name: ` + string(name[1]) + `\b[^-]|^ *` + string(name[1]) + `:`).Match(openAPIQueueSource) {
			t.Errorf("openapi_queue.yaml lacks the header %s", name[1])
		}
	}

	for _, name := range []string{wire.HeaderKey, wire.HeaderConcurrencyKey, wire.HeaderDebounceKey, wire.HeaderDebounceMaxWait} {
		if s.operations["sendBatch"].headers[name] == nil {
			t.Errorf("sendBatch lacks the header %s", name)
		}
	}

	const year = "31622400"
	call(t, "PUT", s.base+"/v1/topics/t", []byte(`{"retentionMaxSeconds":`+year+`}`))
	bodies := map[string]string{"sendBatch": string(wire.AppendFrame(nil, nil, nil)), "acknowledgeBatch": `{"receiptHandles":["r"]}`,
		"changeVisibilityBatch": `{"receiptHandles":["r"],"visibilityTimeoutSeconds":1,"release":true}`}
	needs := map[string][]string{wire.HeaderDelay: {wire.HeaderRetention, year}, wire.HeaderHoldVisibility: {wire.HeaderHoldGroup, "g"},
		wire.HeaderDebounceKey: {wire.HeaderDelay, "1"}, wire.HeaderDebounceMaxWait: {wire.HeaderDelay, "1", wire.HeaderDebounceKey, "k"}}
	for id, op := range s.operations {
		for name, schema := range op.headers {
			schema, accepted := s.at(schema), map[string]bool{}
			if high, ok := schema["maximum"].(float64); ok {
				low, high := int64(schema["minimum"].(float64)), int64(high)
				accepted = map[string]bool{fmt.Sprint(low - 1): false, fmt.Sprint(low): true, fmt.Sprint(high): true, fmt.Sprint(high + 1): false}
			} else if most, ok := schema["maxLength"].(float64); ok {
				accepted = map[string]bool{"": false, strings.Repeat("a", int(most)): true, strings.Repeat("a", int(most)+1): false}
			} else if name == "Tercet-Worker" || name == wire.HeaderWorkerGroups { // an invalid value is ignored
				accepted = map[string]bool{"web-1/7": true, "": true, "a b": true, strings.Repeat("a", 300): true}
			} else {
				accepted["other"] = false
				for _, value := range schema["enum"].([]any) {
					accepted[value.(string)] = true
				}
			}
			if name == wire.HeaderResidency {
				delete(accepted, "other") // it is read only during a region's outage
			}
			for value, want := range accepted {
				headers := append([]string{name, value}, needs[name]...)
				refusal := "not_acceptable"
				if name != "Accept" {
					headers, refusal = append(headers, "Accept", wire.MediaBatch), "invalid_header"
				}
				if id == "sendBatch" {
					headers = append(headers, "Content-Type", wire.MediaBatch)
				}
				s.send("t") // so that a long poll returns at once
				body := cmp.Or(bodies[id], `{"visibilityTimeoutSeconds":1,"release":true}`)
				if name == wire.HeaderUnstarted {
					body = strings.Replace(body, ":1,", ":0,", 1)
				}
				r := s.request(id, "t g "+s.send("t"), body, headers...)
				if got := r.code() != refusal; got != want {
					t.Errorf("%s with %s: %q: %v", id, name, value, r)
				}
			}
		}
	}
}
