"""The example shops, installed outside the checkout and run with the commands of their READMEs."""

import pytest
from tests.examples import rows
from tests.examples.running_shop import TOP, Shop
from tests.examples.variants import CELERY, DJANGO, FASTAPI
from tests.install.sandbox import Sandbox

pytestmark = pytest.mark.integration


@pytest.mark.parametrize(
    ("variant", "installation"),
    [
        pytest.param(DJANGO, "../../taskmq_core -r requirements.txt", id="django"),
        pytest.param(
            CELERY, "../..[postgres] django gunicorn", id="celery", marks=pytest.mark.extended
        ),
        pytest.param(
            FASTAPI,
            "../../taskmq_core -r requirements.txt",
            id="fastapi",
            marks=pytest.mark.extended,
        ),
    ],
)
def test_an_installed_shop_ships_an_order_and_sends_a_mailing(
    tmp_path, postgres_url, variant, installation
):
    readme = (TOP / "examples" / variant.example / "README.md").read_text().replace("'", "")
    for command in (f"pip install {installation}", variant.setup, variant.server, variant.worker):
        assert command in readme
    sandbox = Sandbox(tmp_path)
    with Shop(variant, tmp_path, postgres_url, sandbox) as shop:
        requirements = [word.replace("../..", str(TOP)) for word in installation.split()]
        sandbox.install(
            "uv", "--refresh-package=taskmq-py", "--refresh-package=celery", *requirements
        )
        shop.open()
        product = shop.add_product()
        order, mailing = shop.place_order(product), shop.start_mailing()
        assert shop.http.get(f"/orders/{order}").json()["status"] == "placed"
        shop.pack(order)  # The signal is kept until the job waits for it.
        shop.start_worker()
        shop.finish_jobs()
        shop.stop_worker()
        assert shop.http.get(f"/orders/{order}").json()["status"] == "shipped"
        assert shop.http.get(f"/orders/{order + 1}").status_code == 404
        assert rows.orders(shop) == {order: rows.SHIPPED}
        assert rows.product(shop, product) == rows.PRODUCT_AFTER_ONE_ORDER
        assert rows.mailing(shop, mailing) == rows.SENT
