package server

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"net/http"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// The OpenAPI document of the built-in routes: administration, and the queue protocol.
var (
	//go:embed openapi.yaml
	openAPISource []byte
	//go:embed openapi_queue.yaml
	openAPIQueueSource []byte
)

// openAPI is the assembled document, as YAML and as JSON.
type openAPI struct{ yaml, json []byte }

// assembleOpenAPI merges the extensions' documents into the built-in one and expands the settings schemas.
func assembleOpenAPI(extensions []Extension) (openAPI, error) {
	sources := [][]byte{openAPISource, openAPIQueueSource}
	for _, e := range extensions {
		sources = append(sources, e.OpenAPI)
	}
	document := map[string]any{}
	for _, source := range sources {
		var more map[string]any
		err := yaml.Unmarshal(source, &more)
		if err == nil {
			err = merge(document, more, "")
		}
		if err != nil {
			return openAPI{}, fmt.Errorf("assembling the OpenAPI document: %w", err)
		}
	}
	for _, schema := range document["components"].(map[string]any)["schemas"].(map[string]any) {
		if schema, ok := schema.(map[string]any); ok {
			settings.ExpandSchema(schema)
		}
	}
	var o openAPI
	var err error
	if o.yaml, err = yaml.Marshal(document); err != nil {
		return openAPI{}, err
	}
	if o.json, err = json.MarshalIndent(document, "", "  "); err != nil {
		return openAPI{}, err
	}
	return o, nil
}

// merge recursively adds the keys of src to dst. A key that both have must hold a mapping in both.
func merge(dst, src map[string]any, at string) error {
	for key, value := range src {
		have, both := dst[key]
		if !both {
			dst[key] = value
			continue
		}
		a, ok1 := have.(map[string]any)
		b, ok2 := value.(map[string]any)
		if !ok1 || !ok2 {
			return fmt.Errorf("%s/%s is defined twice", at, key)
		}
		if err := merge(a, b, at+"/"+key); err != nil {
			return err
		}
	}
	return nil
}

// openAPIYAML handles GET /v1/openapi.yaml.
func (x *exchange) openAPIYAML() *errs.Error {
	return x.showOpenAPI("application/yaml", func(o openAPI) []byte { return o.yaml })
}

// openAPIJSON handles GET /v1/openapi.json.
func (x *exchange) openAPIJSON() *errs.Error {
	return x.showOpenAPI(wire.MediaJSON, func(o openAPI) []byte { return o.json })
}

func (x *exchange) showOpenAPI(media string, form func(openAPI) []byte) *errs.Error {
	o, err := x.s.openAPI()
	if err != nil {
		return errs.Of(errs.Internal).With(err)
	}
	h := x.W.Header()
	h["Content-Type"] = []string{media}
	h["X-Content-Type-Options"] = request.NoSniff
	h[wire.HeaderRequestID] = []string{x.RequestID()}
	x.W.WriteHeader(http.StatusOK)
	if x.R.Method != http.MethodHead {
		x.W.Write(form(o))
	}
	return nil
}
