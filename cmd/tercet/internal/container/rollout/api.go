package rollout

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/readiness"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/certs"
)

// ServiceAccountDir is where Kubernetes mounts a pod's credentials.
const ServiceAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

// API makes the three requests of a rollout to the Kubernetes API server.
type API struct {
	url, namespace, tokenFile string
	http                      *http.Client
	// nodes asks the pods themselves why they are not ready.
	nodes *http.Client
}

// NewAPI returns a client with the service account in dir: the files ca.crt, namespace and token.
func NewAPI(host, port, dir string) (*API, error) {
	pool, err := certs.Pool(filepath.Join(dir, "ca.crt"))
	if err != nil {
		return nil, err
	}
	namespace, err := userfile.Secret(filepath.Join(dir, "namespace"))
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: pool}}
	return &API{
		url: "https://" + net.JoinHostPort(host, port), namespace: namespace, tokenFile: filepath.Join(dir, "token"),
		http: &http.Client{Transport: transport, Timeout: 30 * time.Second}, nodes: readiness.NewClient(nil),
	}, nil
}

type metadata struct {
	Name, UID, DeletionTimestamp string
	Generation                   int64
	Labels                       map[string]string
}

type statefulSet struct {
	Metadata metadata
	Spec     struct{ Replicas int }
	Status   struct {
		ObservedGeneration int64
		UpdateRevision     string
	}
}

type condition struct{ Type, Status string }

type pod struct {
	Metadata metadata
	Spec     struct {
		Containers []struct {
			Ports []struct {
				Name          string
				ContainerPort int
			}
		}
		Volumes []struct{ PersistentVolumeClaim struct{ ClaimName string } }
	}
	Status struct {
		Conditions []condition
		PodIP      string
	}
}

// httpAddr returns the address of the pod's HTTP port, or "" if it has none yet.
func (p *pod) httpAddr() string {
	for _, container := range p.Spec.Containers {
		for _, port := range container.Ports {
			if port.Name == "http" && p.Status.PodIP != "" {
				return net.JoinHostPort(p.Status.PodIP, strconv.Itoa(port.ContainerPort))
			}
		}
	}
	return ""
}

// claim returns the name of the pod's PersistentVolumeClaim.
func (p *pod) claim() (name string) {
	for _, volume := range p.Spec.Volumes {
		name = cmp.Or(name, volume.PersistentVolumeClaim.ClaimName)
	}
	return name
}

func (p *pod) revision() string { return p.Metadata.Labels["controller-revision-hash"] }

func (p *pod) terminating() bool { return p.Metadata.DeletionTimestamp != "" }

func (p *pod) ready() bool {
	return !p.terminating() && slices.Contains(p.Status.Conditions, condition{"Ready", "True"})
}

func (a *API) statefulSet(ctx context.Context, name string) (*statefulSet, error) {
	var set statefulSet
	return &set, a.do(ctx, http.MethodGet, "/apis/apps/v1/namespaces/"+a.namespace+"/statefulsets/"+name, nil, &set)
}

// pod returns nil for a pod that does not exist.
func (a *API) pod(ctx context.Context, name string) (*pod, error) {
	var p pod
	err := a.do(ctx, http.MethodGet, a.podPath(name), nil, &p)
	if statusOf(err) == http.StatusNotFound {
		return nil, nil
	}
	return &p, err
}

// evict deletes a pod if its disruption budget allows that, but never a newer pod of the same name.
func (a *API) evict(ctx context.Context, p *pod) error {
	type object = map[string]any
	eviction, _ := json.Marshal(object{ // strings and maps cannot fail
		"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": p.Metadata.Name},
		"deleteOptions": object{"preconditions": object{"uid": p.Metadata.UID}},
	})
	err := a.do(ctx, http.MethodPost, a.podPath(p.Metadata.Name)+"/eviction", eviction, new(struct{}))
	if statusOf(err) == http.StatusNotFound {
		return nil
	}
	return err
}

func (a *API) podPath(name string) string {
	return "/api/v1/namespaces/" + a.namespace + "/pods/" + name
}

func (a *API) do(ctx context.Context, method, path string, body []byte, out any) error {
	token, err := userfile.Secret(a.tokenFile) // the kubelet rotates it
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, method, a.url+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+token)
	request.Header.Set("Content-Type", "application/json")
	response, err := a.http.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	decoder := json.NewDecoder(io.LimitReader(response.Body, userfile.BytesMax))
	if response.StatusCode >= http.StatusMultipleChoices {
		var failure struct{ Message string }
		_ = decoder.Decode(&failure) // a proxy's response has only its status
		return &statusError{response.StatusCode, fmt.Sprintf("%s %s: %s: %s", method, path, response.Status, failure.Message)}
	}
	return decoder.Decode(out)
}

type statusError struct {
	status int
	text   string
}

func (e *statusError) Error() string { return e.text }

// statusOf returns the HTTP status of an error, or 0.
func statusOf(err error) int {
	if e, ok := errors.AsType[*statusError](err); ok {
		return e.status
	}
	return 0
}

// permanent reports whether a request would fail again: for missing permissions, or a deleted StatefulSet.
func permanent(err error) bool {
	status := statusOf(err)
	return status >= 400 && status < 500 && status != http.StatusConflict && status != http.StatusTooManyRequests
}
