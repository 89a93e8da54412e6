from django.core.exceptions import ValidationError
from django.db import IntegrityError, transaction
from django.http import HttpRequest, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path

from signups.models import Signup
from signups.tasks import look_up_company, welcome

try:
    from django.tasks.exceptions import TaskResultDoesNotExist
except ImportError:  # before Django 6
    from django_tasks.exceptions import TaskResultDoesNotExist


def sign_up(request: HttpRequest) -> JsonResponse:
    try:
        with transaction.atomic():
            signup = Signup.objects.create(address=request.POST.get("address", ""))
            signup.task = welcome.enqueue(signup.pk).id
            look_up_company.enqueue(signup.pk)
            signup.full_clean()  # An exception rolls back the row and both jobs.
            signup.save()
    except ValidationError as error:
        return JsonResponse(error.message_dict, status=400)
    except IntegrityError:  # Unlike a check beforehand, the constraint also catches simultaneous requests.
        return JsonResponse({"address": ["This address has already signed up."]}, status=400)
    return JsonResponse({"id": signup.pk}, status=201)


def show(request: HttpRequest, pk: int) -> JsonResponse:
    signup = get_object_or_404(Signup, pk=pk)
    try:
        status = welcome.get_result(signup.task).status
    except TaskResultDoesNotExist:  # Results are kept for a day.
        status = None
    return JsonResponse({"welcome": status, "company": signup.company, "needs_review": signup.needs_review})


urlpatterns = [path("signups", sign_up), path("signups/<int:pk>", show)]
