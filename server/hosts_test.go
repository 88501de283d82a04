package server

import (
	"net/http"
	"testing"
)

func TestContainerHosts(t *testing.T) {
	s, err := New(Options{Backend: &fakeBackend{}, PublicHosts: []string{ContainerHosts}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for host, accepted := range map[string]bool{
		"tercet:7301": true, "3f2a9c01d7be": true, "host.docker.internal:7301": true, "tercet.shop.svc": true,
		"tercet.shop.svc.cluster.local.": true, "localhost:7301": true, "172.17.0.2:7301": true,
		"rebind.example.com:7301": false, "svc.example.com": false, "example.com.": false,
	} {
		if e := s.checkHostName(&http.Request{Host: host}); accepted != (e == nil) {
			t.Errorf("%s: %v", host, e)
		}
	}
}
