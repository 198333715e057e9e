"""The client side of enrolment: how a host joins a swarm (`joining`) and renews its certificate (`renewal`)."""
