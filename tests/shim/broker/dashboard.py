"""A client of the dashboard's API."""

from tests.waiting import wait_for


class Dashboard:
    def __init__(self, client):
        self.client = client

    def api(self, path):
        response = self.client.get(f"/api/{path}")
        assert response.status_code == 200, response.text
        return response.json()

    def text(self, path):
        response = self.client.get(f"/{path}")
        assert response.status_code == 200, response.text
        return response.text

    def until(self, path, condition):
        """The page's data, once it meets the condition."""
        seen = []
        wait_for(lambda: seen.append(self.api(path)) or condition(seen[-1]), f"/api/{path}")
        return seen[-1]

    def wait_for_events(self):
        self.until("workers", lambda page: page["events"]["knows_jobs"])

    def states(self):
        return {job["id"]: job["state"] for job in self.api("jobs")["jobs"]}

    def act(self, action, status=200, **fields):
        response = self.client.post(f"/api/{action}", json=fields)
        assert response.status_code == status, response.text
        return response.json()

    def wait_for_state(self, job, state):
        wait_for(lambda: self.states().get(job) == state, f"the state {state}")
