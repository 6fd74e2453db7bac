"""With a wide scope, a test gets the instance of its marker, however the request reaches pytest."""

SOURCE = """
    import pytest

    def helper(request):
        return request.getfixturevalue("flux_instance")

    @pytest.fixture
    def lazy(request):
        return lambda: helper(request)

    @pytest.fixture(scope="session")
    def kept_request(request):
        return lambda: helper(request)

    @pytest.fixture(scope="session")
    def kept_instance(request):
        flux = helper(request)
        yield lambda: flux
        flux.getattr("size")

    @pytest.fixture(scope="session")
    def declared(flux_instance):
        return lambda: flux_instance

    ROLES = ["owner", "guest", "guest", "owner"]

    @pytest.mark.parametrize("role", [pytest.param(role, marks=pytest.mark.flux(role=role)) for role in ROLES])
    @pytest.mark.parametrize("way", ["kept_instance", "lazy", "kept_request", "declared"])
    def test_role(request, way, role):
        flux = request.getfixturevalue(way)()
        assert flux.settings.role == role
        assert not flux.owner.kvs.exists("left")
        flux.owner.kvs.put("left", "1")

    @pytest.mark.flux(fresh=True)
    def test_fresh(lazy, kept_instance):
        assert lazy() is lazy() is kept_instance()
    """


def test_markers_apply_and_state_is_restored(run):
    run(SOURCE, "--flux-scope=session").assert_outcomes(passed=17)
